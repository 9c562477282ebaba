package migrate_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/migrate"
)

func TestEmptyDirKeepsItsMeaning(t *testing.T) {
	tests := map[string]struct{ stored, want string }{
		"refuse":              {`{"emptyDir":false}`, `{"keepEmptyDir":true}`},
		"allow":               {`{"emptyDir":true}`, `{}`},
		"allow, as first key": {`{"emptyDir":true,"timeout":"5m0s"}`, `{"timeout":"5m0s"}`},
		"allow, as last key":  {`{"mustFinish":["a,b"],"emptyDir":true}`, `{"mustFinish":["a,b"]}`},
		"between other keys": {
			`{"gracePeriod":"20s","emptyDir":false,"timeout":"5m0s"}`,
			`{"keepEmptyDir":true,"gracePeriod":"20s","timeout":"5m0s"}`,
		},
		"with an unknown key": {`{"emptyDir":false,"newer":1}`, `{"keepEmptyDir":true,"newer":1}`},
	}

	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			const before, after = `{"globalData":{"drain":{"emptyDir":false},"v":1.10},"drain":`, `,"if":"x"}`

			got := migrate.Spec("ncn", []byte(before+test.stored+after))

			require.Equal(t, before+test.want+after, string(got))
		})
	}
}

func TestOtherSpecsAreUnchanged(t *testing.T) {
	tests := map[string]struct{ kind, spec string }{
		"another kind":   {"clock", `{"drain":{"emptyDir":false}}`},
		"the new key":    {"ncn", `{"drain":{"keepEmptyDir":true}}`},
		"a parameter":    {"ncn", `{"actions":[{"name":"a","params":{"drain":{"emptyDir":false}}}]}`},
		"a quoted value": {"ncn", `{"drain":{"default":{"reason":"a,\"emptyDir\":false,b"}},"if":"emptyDir"}`},
		"malformed JSON": {"ncn", `{"op":1,,"drain":{"emptyDir":false`},
		"no spec":        {"ncn", ""},
	}

	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, test.spec, string(migrate.Spec(test.kind, []byte(test.spec))))
		})
	}
}

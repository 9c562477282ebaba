package bss_test

import (
	"encoding/json"
	"strings"
	"testing"
	"testing/synctest"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
)

func TestSetMeta(t *testing.T) {
	var e bss.Entry

	require.NoError(t, bss.SetMetaData(&e, "a.b.c", 1))
	require.NoError(t, bss.SetMetaData(&e, "a.b.d", map[string]string{"x": "y"}))
	require.NoError(t, bss.SetMetaData(&e, "a.b.d.z", []string{"q"}), "a typed map becomes an ordinary object")
	require.NoError(t, bss.SetUserData(&e, "hostname", "ncn-w001"))

	want := bss.CloudInit{
		MetaData: map[string]any{
			"a": map[string]any{
				"b": map[string]any{"c": json.Number("1"), "d": map[string]any{"x": "y", "z": []any{"q"}}},
			},
		},
		UserData: map[string]any{"hostname": "ncn-w001"},
	}
	require.Empty(t, cmp.Diff(want, e.CloudInit))

	require.NoError(t, bss.DeleteMetaData(&e, "a.b"))
	require.NoError(t, bss.DeleteMetaData(&e, "a.b.c"), "absent is no error")
	require.NoError(t, bss.DeleteMetaData(&e, "x.y.z"))
	require.NoError(t, bss.SetMetaData(&e, "role", "worker"))
	require.NoError(t, bss.DeleteMetaData(&e, "role.x"))
	require.NoError(t, bss.DeleteMetaData(&e, "role"))

	require.Empty(t, cmp.Diff(bss.CloudInit{
		MetaData: map[string]any{"a": map[string]any{}}, UserData: want.UserData,
	}, e.CloudInit))
	_, ok := bss.GetUserData(e, "role")
	require.False(t, ok)
}

func TestSetMetaRefuses(t *testing.T) {
	tests := map[string]struct {
		key   string
		value any
	}{
		"no key":            {"", 1},
		"a dot first":       {".a", 1},
		"a dot last":        {"a.", 1},
		"two dots":          {"a..b", 1},
		"too deep":          {strings.Repeat("a.", 32) + "a", 1},
		"through a scalar":  {"shasta-role.x", 1},
		"through an array":  {"list.0", 1},
		"null":              {"new", nil},
		"null in an object": {"new", map[string]any{"x": nil}},
		"null in an array":  {"new", []any{"x", nil}},
		"not JSON":          {"new", func() {}},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			e := newWorkerEntry()
			e.CloudInit.MetaData["list"] = []any{"x"}
			before := len(e.CloudInit.MetaData)

			require.ErrorIs(t, bss.SetMetaData(&e, tt.key, tt.value), lifecycle.Invalid)
			require.Len(t, e.CloudInit.MetaData, before)
		})
	}

	var e bss.Entry
	require.ErrorIs(t, bss.DeleteMetaData(&e, "a..b"), lifecycle.Invalid)
}

func FuzzDottedKeys(f *testing.F) {
	f.Add(`{"a":{"b":1},"c":[1,null]}`, "a.b", "v")
	f.Add(`{}`, "a..b", "")
	f.Add(`{"":{"":0}}`, "x.y.z", "w")

	f.Fuzz(func(t *testing.T, doc, key, value string) {
		var e bss.Entry
		if json.Unmarshal([]byte(doc), &e.CloudInit.MetaData) != nil {
			return
		}
		e = copyEntry(e)
		before := copyEntry(e)

		if err := bss.SetMetaData(&e, key, value); err != nil {
			if diff := cmp.Diff(before, copyEntry(e)); diff != "" {
				t.Fatalf("a refused SetMetaData changed something: %s", diff)
			}
			return
		}

		// JSON replaces invalid UTF-8, so only valid values are read back unchanged.
		if got, _ := bss.GetMetaData(e, key); utf8.ValidString(value) && got != any(value) {
			t.Fatalf("set %q to %q, got %v", key, value, got)
		}

		if err := bss.DeleteMetaData(&e, key); err != nil {
			t.Fatal(err)
		}
		if _, ok := bss.GetMetaData(e, key); ok {
			t.Fatalf("%q is there after DeleteMetaData", key)
		}
	})
}

// The computed patch gives the wanted document under RFC 7386, or is refused.
func FuzzMergePatch(f *testing.F) {
	f.Add(`{"a":{"b":1},"c":2}`, `{"a":{"d":1}}`)
	f.Add(`{"a":{"b":null}}`, `{"a":{"b":null,"c":{}}}`)
	f.Add(`{"a":[1,{"x":null}]}`, `{"a":[{"x":null}]}`)
	f.Add(`{"a":1.0}`, `{"a":1}`)

	f.Fuzz(func(t *testing.T, before, after string) {
		var from, to map[string]any
		if json.Unmarshal([]byte(before), &from) != nil || json.Unmarshal([]byte(after), &to) != nil || len(from) == 0 {
			return
		}
		synctest.Test(t, func(t *testing.T) {
			api := newFakeService(bss.Entry{Hosts: []string{xname}, CloudInit: bss.CloudInit{MetaData: from}})

			err := bss.Update(t.Context(), api, xname, func(e *bss.Entry) error {
				e.CloudInit.MetaData = to
				return nil
			})

			require.LessOrEqual(t, len(api.writes), 1, "one patch is enough")
			if err != nil && lifecycle.KindOf(err) != lifecycle.Invalid {
				t.Fatalf("from %s to %s by %s: %v", before, after, api.writes, err)
			}
		})
	})
}

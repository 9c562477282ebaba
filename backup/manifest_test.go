package backup_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/test/errtest"
)

func TestLoad(t *testing.T) {
	store := newMemoryStore()
	_, err := backup.LoadManifest(t.Context(), store, prefix)
	errtest.RequireKind(t, lifecycle.NotFound, err)
	_, err = backup.LoadManifest(t.Context(), nil, prefix)
	errtest.RequireKind(t, lifecycle.Invalid, err)

	good := mustCreate(t, store, buildTar(t, sshDir...))
	text := string(marshalManifest(t, good))
	tests := map[string]string{
		"nothing":         "",
		"no JSON":         "archive",
		"no manifest":     "{}",
		"a list":          "[]",
		"two of them":     text + text,
		"space":           text + " ",
		"other spelling":  strings.Replace(text, `"host"`, `"Host"`, 1),
		"an unknown key":  strings.Replace(text, `"host"`, `"x":1,"host"`, 1),
		"no sum":          strings.Replace(text, good.Sum, "", 1),
		"another machine": strings.Replace(text, info.XName, "x3000c0s8b0n0", 1),
		"entries no list": `{"version":1,"entries":{"a":1}}`,
		"many entries":    `{"version":1,"entries":[` + strings.Repeat("{},", 50) + "{}]}",
	}
	for name, bad := range tests {
		t.Run(name, func(t *testing.T) {
			store.objects[prefix+manifestKey] = []byte(bad)

			_, err = backup.LoadManifest(t.Context(), store, prefix, backup.WithLimits(backup.Limits{MaxEntries: 20}))

			errtest.RequireKind(t, lifecycle.Precondition, err)
		})
	}
}

func TestMode(t *testing.T) {
	for text, want := range map[string]backup.Mode{"0644": 0o644, "4755": 0o4755, "0000": 0} {
		t.Run(text, func(t *testing.T) {
			var m backup.Mode
			require.NoError(t, m.UnmarshalText([]byte(text)))
			require.Equal(t, want, m)
			require.Equal(t, text, fmt.Sprint(m))
		})
	}

	for _, bad := range []string{"", "9", "-1", "10000", "0x1", "0o644"} {
		t.Run("invalid "+bad, func(t *testing.T) {
			var m backup.Mode
			require.Error(t, m.UnmarshalText([]byte(bad)), bad)
		})
	}
}

func FuzzLoad(f *testing.F) {
	store := newMemoryStore()
	f.Add(marshalManifest(f, mustCreate(f, store, buildTar(f, sshDir...))))
	f.Add([]byte(`{"version":1,"entries":[{}]}`))
	f.Add([]byte(`{"version":1,"host":"ncn-w001","run":"run-1","entries":null,"sum":""}`))

	f.Fuzz(func(t *testing.T, data []byte) {
		store := newMemoryStore()
		store.objects[prefix+manifestKey] = data

		m, err := backup.LoadManifest(t.Context(), store, prefix, backup.WithLimits(backup.Limits{MaxEntries: 50}))
		if err != nil {
			errtest.RequireKind(t, lifecycle.Precondition, err)
			return
		}
		require.Equal(t, string(data), string(marshalManifest(t, m)), "there is one way to write a manifest")
	})
}

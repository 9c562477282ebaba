package pathtree_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/pathtree"
)

func TestIsWithin(t *testing.T) {
	for name, tt := range map[string]struct {
		name, dir string
		want      bool
	}{
		"the directory itself":         {"/var/lib", "/var/lib", true},
		"a file beneath it":            {"/var/lib/etcd/db", "/var/lib", true},
		"a directory with a slash":     {"/var/lib", "/var/lib/", true},
		"the root":                     {"/var", "/", true},
		"the root as an empty name":    {"/var", "", true},
		"relative paths":               {"etc/hosts", "etc", true},
		"a sibling with a longer name": {"/var/library", "/var/lib", false},
		"the parent":                   {"/var", "/var/lib", false},
	} {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, tt.want, pathtree.IsWithin(tt.name, tt.dir))
		})
	}
}

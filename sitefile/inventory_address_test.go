package sitefile_test

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestStandaloneHostsNeedDistinctAddresses(t *testing.T) {
	tests := map[string]struct {
		first, second string
		isRefused     bool
	}{
		"copied line":       {"192.0.2.1", "192.0.2.1", true},
		"another case":      {"web.example", "Web.example", true},
		"name of the other": {`""`, "web-a", true},
		"forwarded ports":   {"192.0.2.1:2201", "192.0.2.1:2202", false},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			text := "cluster: web\ninventory: file\njournal: journal\n" +
				"ssh: {key: id, knownHosts: known_hosts}\nnodes:\n" +
				"  web-a: {role: standalone, addr: " + tt.first + "}\n" +
				"  web-b: {role: standalone, addr: " + tt.second + "}\n"

			_, err := loadText(t, filepath.Join(t.TempDir(), "site.yaml"), text)

			if tt.isRefused {
				require.ErrorContains(t, err, "nodes.web-b has the same address as web-a")
			} else {
				require.NoError(t, err)
			}
		})
	}
}

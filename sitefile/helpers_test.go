package sitefile_test

import (
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/sitefile"
)

// loadText writes a site file and loads it. The site is closed when the test ends.
func loadText(t *testing.T, path, text string) (*sitefile.Site, error) {
	writeFile(t, path, text)
	s, err := sitefile.Load(path)
	if err == nil {
		t.Cleanup(func() { require.NoError(t, s.Close()) })
	}
	return s, err
}

// writeFile writes a private file, and creates its directory.
func writeFile(t *testing.T, path, text string) {
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
}

const worker = "ncn-w001"

type logins map[string]map[string]string

// startLab starts a fast lab with two workers.
func startLab(t *testing.T, cfg lab.Config) *lab.Lab {
	cfg.Dir = t.TempDir()
	cfg.Workers = 2
	cfg.Speed = 1000

	l, err := lab.Start(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, l.Close()) })
	return l
}

// loadWith loads the lab's site file with further keys. $GATEWAY stands for the gateway's URL.
func loadWith(t *testing.T, l *lab.Lab, keys string) *sitefile.Site {
	text, err := os.ReadFile(l.SiteFile())
	require.NoError(t, err)
	var file, more map[string]any
	require.NoError(t, yaml.Unmarshal(text, &file))
	require.NoError(t, yaml.Unmarshal([]byte(strings.ReplaceAll(keys, "$GATEWAY", file["gateway"].(string))), &more))
	maps.Copy(file, more)
	text, err = yaml.Marshal(file)
	require.NoError(t, err)

	s, err := loadText(t, filepath.Join(filepath.Dir(l.SiteFile()), "changed.yaml"), string(text))
	require.NoError(t, err)
	return s
}

func editCredentials(t *testing.T, l *lab.Lab, edit func(logins)) {
	path := filepath.Join(filepath.Dir(l.SiteFile()), "credentials.json")
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	var all logins
	require.NoError(t, json.Unmarshal(text, &all))

	edit(all)
	text, err = json.Marshal(all)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, text, 0o600))
}

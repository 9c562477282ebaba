package main

import (
	"go/build"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle/sitefile"
)

// The files of the manifest load as they are mounted, and its roles grant exactly their Secrets.
func TestManifestConfiguresTheServer(t *testing.T) {
	text, err := os.ReadFile("deploy/kubernetes.yaml")
	require.NoError(t, err)
	dir := t.TempDir()
	for _, volume := range []string{"config", "tls", "access"} {
		require.Contains(t, string(text), "mountPath: /etc/lifecycle/"+volume+",")
		require.NoError(t, os.Mkdir(filepath.Join(dir, volume), 0o700))
	}
	_, cert := writeCertificate(t, filepath.Join(dir, "tls"))
	writeFile(t, dir, "access/ca.crt", encodePEM("CERTIFICATE", cert.Raw))

	granted := map[string]bool{}
	for document := range strings.SplitSeq(string(text), "\n---\n") {
		var object struct {
			Metadata struct{ Namespace string }
			Data     map[string]string
			Rules    []struct{ ResourceNames []string }
		}
		require.NoError(t, yaml.Unmarshal([]byte(document), &object))
		for name, content := range object.Data {
			writeFile(t, dir, "config/"+name, content)
		}
		for _, rule := range object.Rules {
			require.NotEmpty(t, rule.ResourceNames, "a rule for all names")
			for _, name := range rule.ResourceNames {
				granted[object.Metadata.Namespace+"/"+name] = true
			}
		}
	}

	c, err := loadConfig(filepath.Join(dir, "config", "server.yaml"))
	require.NoError(t, err)
	_, err = c.TLS.loadTLSConfig(nil)
	require.NoError(t, err)
	_, err = c.Tokens.newVerifier(nil)
	require.NoError(t, err)
	s, err := sitefile.Load(c.Site)
	require.NoError(t, err)
	defer s.Close()

	used := map[string]bool{}
	for _, secret := range s.File.Secrets {
		used[secret.Namespace+"/"+secret.Name] = true
	}
	require.Equal(t, used, granted)
}

// The image has only the program, and the window of a job names a time zone.
func TestServerBringsItsTimeZones(t *testing.T) {
	program, err := build.ImportDir(".", 0)
	require.NoError(t, err)
	require.Contains(t, program.Imports, "time/tzdata")
}

func TestDocumentedSettingsLoad(t *testing.T) {
	text, err := os.ReadFile("../../docs/guides/server.md")
	require.NoError(t, err)
	example := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindSubmatch(text)
	require.NotNil(t, example)

	_, err = loadConfig(writeFile(t, t.TempDir(), "server.yaml", string(example[1])))

	require.NoError(t, err)
}

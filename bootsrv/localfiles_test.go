package bootsrv_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/ignconf"
)

const butaneHead = "variant: fcos\nversion: 1.5.0\n"

func butaneWithMotd(contents string) string {
	return butaneHead + "storage: {files: [{path: /etc/motd, contents: {" + contents + "}}]}\n"
}

// newButaneConfig returns a configuration in which the node n1 gets the given Ignition config.
func newButaneConfig(t *testing.T, content bootsrv.Content, from string) bootsrv.Config {
	t.Helper()
	nodes, err := bootsrv.NewIndex([]bootsrv.Node{
		{Name: "n1", UID: "n1", Attributes: map[string]string{"_ignition": from}},
	})
	require.NoError(t, err)
	return bootsrv.Config{Content: content, Nodes: nodes, Ignition: ignconf.New(ignconf.Config{})}
}

func TestFileWithLocalContentsIsServed(t *testing.T) {
	const key = "ssh-ed25519 AAAA"
	tests := map[string]struct{ local, inline string }{
		"file":           {butaneWithMotd("local: motd"), butaneWithMotd("inline: welcome")},
		"link":           {butaneWithMotd("local: link"), butaneWithMotd("inline: welcome")},
		"in a directory": {butaneWithMotd("local: ./tree/bin/run"), butaneWithMotd("inline: 'true'")},
		"unit": {
			butaneHead + "systemd: {units: [{name: a.service, contents_local: unit}]}",
			butaneHead + "systemd: {units: [{name: a.service, contents: '[Unit]'}]}",
		},
		"keys": {
			butaneHead + "passwd: {users: [{name: core, ssh_authorized_keys_local: [key]}]}",
			butaneHead + "passwd: {users: [{name: core, ssh_authorized_keys: [" + key + "]}]}",
		},
		"tree": {
			butaneHead + "storage: {trees: [{local: tree, path: /opt}]}",
			butaneHead + "storage: {files: [{path: /opt/bin/run, mode: 0755, contents: {inline: 'true'}}]}",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			root := writeContentTree(t, map[string]string{
				"kickstarts/web/local.bu": tt.local, "kickstarts/web/inline.bu": tt.inline,
				"kickstarts/web/motd": "welcome", "kickstarts/web/unit": "[Unit]", "kickstarts/web/key": key,
				"kickstarts/web/tree/bin/run": "true",
			})
			require.NoError(t, os.Chmod(root+"/kickstarts/web/tree/bin/run", 0o755))
			require.NoError(t, os.Symlink("motd", root+"/kickstarts/web/link"))
			temp := t.TempDir()
			t.Setenv("TMPDIR", temp)
			fetch := func(from string) rawResponse {
				return callHandler(t, newTestServer(t, newButaneConfig(t, bootsrv.NewDir(root), from)), "/ignition/n1")
			}

			local, inline := fetch("web/local.bu"), fetch("web/inline.bu")

			require.Equal(t, 200, local.status, local.body)
			require.JSONEq(t, inline.body, local.body)
			copies, err := os.ReadDir(temp)
			require.NoError(t, err)
			require.Empty(t, copies)
		})
	}
}

// lintErrors returns the severe findings for a configuration.
func lintErrors(t *testing.T, cfg bootsrv.Config) (text string) {
	t.Helper()
	findings, err := bootsrv.Lint(t.Context(), cfg)
	require.NoError(t, err)
	for _, f := range findings {
		if f.Severe {
			text += f.Text
		}
	}
	return text
}

func TestLocalFileIsRefused(t *testing.T) {
	tests := map[string]struct{ config, want string }{
		"missing":             {butaneWithMotd("local: none"), "there is no file kickstarts/none"},
		"in another part":     {butaneWithMotd("local: ../install/key"), "outside kickstarts"},
		"link to the outside": {butaneWithMotd("local: files/link"), "there is no file"},
		"hard link":           {butaneWithMotd("local: files/hard"), "hard links"},
		"hidden":              {butaneWithMotd("local: .git/config"), "is hidden"},
		"too large":           {butaneWithMotd("local: large"), "too large"},
		"link in a tree":      {butaneHead + "storage: {trees: [{local: tree}]}", "not a regular file"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			outside := filepath.Join(writeContentTree(t, map[string]string{"secret": "secret"}), "secret")
			root := writeContentTree(t, map[string]string{
				"kickstarts/node.bu": tt.config, "install/key": "secret", "kickstarts/.git/config": "secret",
				"kickstarts/large": strings.Repeat("x", 2000), "kickstarts/files/": "", "kickstarts/tree/a": "a",
			})
			require.NoError(t, os.Symlink(outside, root+"/kickstarts/files/link"))
			require.NoError(t, os.Link(outside, root+"/kickstarts/files/hard"))
			require.NoError(t, os.Symlink("a", root+"/kickstarts/tree/b"))
			cfg := newButaneConfig(t, bootsrv.NewDir(root), "node.bu")
			cfg.Limits.RenderBytes = 1000

			resp := callHandler(t, newTestServer(t, cfg), "/ignition/n1")

			require.Equal(t, 503, resp.status, "the node retries until the config is corrected")
			require.Contains(t, lintErrors(t, cfg), tt.want)
		})
	}
}

type fixedSource string

func (s fixedSource) Fetch(_ context.Context, url string, _ int64) (string, []byte, error) {
	return "kickstarts/" + filepath.Base(url), []byte(s), nil
}

func TestLocalFilesOfOtherSourcesAreRefused(t *testing.T) {
	config := butaneWithMotd("local: motd")
	root := writeContentTree(t, map[string]string{"kickstarts/node.bu": config, "kickstarts/motd": "welcome"})
	remote := newButaneConfig(t, bootsrv.NewDir(root), "https://git.example/node.bu")
	remote.Sources = map[string]bootsrv.Source{"https": fixedSource(config)}
	template := newButaneConfig(t, bootsrv.NewDir(root), "https://git.example/node.bu.tmpl")
	template.Sources = map[string]bootsrv.Source{"https": fixedSource(config)}
	type store struct{ bootsrv.Content }

	for name, cfg := range map[string]bootsrv.Config{
		"URL": remote, "template at a URL": template,
		"another store": newButaneConfig(t, store{bootsrv.NewDir(root)}, "node.bu"),
	} {
		t.Run(name, func(t *testing.T) {
			require.Contains(t, lintErrors(t, cfg), "translate it first")
		})
	}
}

func TestChangedLocalFileIsServed(t *testing.T) {
	root := writeContentTree(t, map[string]string{"kickstarts/node.bu": butaneWithMotd("local: motd")})
	synctest.Test(t, func(t *testing.T) {
		s := newTestServer(t, newButaneConfig(t, bootsrv.NewDir(root), "node.bu"))
		require.Equal(t, 503, callHandler(t, s, "/ignition/n1").status)

		for _, text := range []string{"first", "second"} {
			require.NoError(t, os.WriteFile(root+"/kickstarts/motd", []byte(text), 0o644))
			time.Sleep(2 * time.Second)

			require.Contains(t, callHandler(t, s, "/ignition/n1").body, "data:,"+text)
		}
	})
}

func TestLintWarnsOfAConfigWithLocalFiles(t *testing.T) {
	root := writeContentTree(t, map[string]string{
		"kickstarts/node.bu": butaneWithMotd("local: motd") + "storge: {}\n", "kickstarts/motd": "welcome",
	})

	findings, err := bootsrv.Lint(t.Context(), newButaneConfig(t, bootsrv.NewDir(root), "node.bu"))

	require.NoError(t, err)
	require.Contains(t, findings[len(findings)-1].Text, "unused key storge")
}

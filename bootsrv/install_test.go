package bootsrv_test

import (
	"encoding/json"
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

func TestInstallHead(t *testing.T) {
	index, err := bootsrv.NewIndex([]bootsrv.Node{{
		Name: "head2", UID: "u", Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.7")},
		Attributes: map[string]string{"ip": "10.0.0.2"},
	}})
	require.NoError(t, err)
	for _, tt := range []struct {
		name              string
		files             map[string]string
		wantOld, wantNew  string
		oldCode, newCode  int
		wantFrom10_0_0_99 int
	}{
		{
			"both", map[string]string{"install/scyld-install": "old", "install/cw-install": "new"}, "old", "new",
			200, 200, 200,
		},
		{"older name", map[string]string{"install/scyld-install": "old"}, "old", "old", 200, 200, 200},
		{"newer name", map[string]string{"install/cw-install": "new"}, "new", "new", 200, 200, 200},
		{"template", map[string]string{"install/cw-install.tmpl": "#!/bin/sh\nhead={{sh .attr.ip}} base={{.base}}\n"},
			"#!/bin/sh\nhead='10.0.0.2' base=http://head1\n", "#!/bin/sh\nhead='10.0.0.2' base=http://head1\n",
			200, 200, 404},
		{
			"template for all", map[string]string{"install/cw-install.tmpl": "base={{.base}}"}, "base=http://head1",
			"base=http://head1", 200, 200, 200,
		},
		{"none", nil, "", "", 404, 404, 404},
		{"broken", map[string]string{"install/cw-install.tmpl": "{{"}, "", "", 503, 503, 503},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newTestServer(t, bootsrv.Config{Content: bootsrv.NewDir(writeTempDir(t, tt.files)), Nodes: index})
			for path, want := range map[string]string{"scyld-install": tt.wantOld, "cw-install": tt.wantNew} {
				w := sendRequest(t, s, "GET", "http://head1/install/head/"+path, "")
				code := tt.newCode
				if path == "scyld-install" {
					code = tt.oldCode
				}
				require.Equal(t, code, w.Code, "%s: %s", path, w.Body)
				if code == 200 {
					require.Equal(t, want, w.Body.String())
					require.Equal(t, "text/x-shellscript; charset=utf-8", w.Header().Get("Content-Type"))
				} else {
					require.Contains(t, w.Body.String(), "#!/bin/sh\n")
					require.Contains(t, w.Body.String(), "exit 1\n")
				}
			}
			require.Equal(t, tt.wantFrom10_0_0_99,
				sendRequestFrom(t, s, "10.0.0.99", "GET", "http://head1/install/head/cw-install", "").Code)
		})
	}
}

func TestRepo(t *testing.T) {
	const file = `{
		"name": "cw", "enabled": 1, "big": 12345678901234567890, "gpgkey": "https://repo/key?v=1", "sslcacert": "/etc/ca.pem", "author": "me",
		"baseurl": "https://user:hunter2@repo.example/el9?arch=x86_64&access_token=hunter2&v=2",
		"password": "hunter2", "Proxy_Password": "hunter2", "api-key": "hunter2", "AuthToken": "hunter2", "client_secret": {"x": "hunter2"}, "proxy_auth": "hunter2",
		"list": [{"url": "http://hunter2@mirror/", "passwd": "hunter2"}, "https://a:hunter2@b@c/d", "https://u:hunter2/x@host/"],
		"file": "[cw]\nbaseurl=https://u:hunter2@repo/el9\npassword = hunter2\ngpgcheck=1\nproxy_password: hunter2\n",
		"html": "<a&b>"
	}`
	dir := bootsrv.NewDir(writeTempDir(t, map[string]string{"install/repo.json": file}))
	s := newTestServer(t, bootsrv.Config{Content: dir})
	for range 2 {
		w := sendRequest(t, s, "GET", "http://head/install/repo", "")
		require.Equal(t, 200, w.Code, w.Body)
		require.Equal(t, "application/json", w.Header().Get("Content-Type"))
		require.NotContains(t, w.Body.String(), "hunter2")
		require.Contains(t, w.Body.String(), `"big":12345678901234567890`)
		require.Contains(t, w.Body.String(), `<a&b>`)
		var got struct {
			Success bool           `json:"success"`
			Data    map[string]any `json:"data"`
		}
		require.NoError(t, json.Unmarshal(w.Body.Bytes(), &got))
		require.True(t, got.Success)
		delete(got.Data, "big")
		require.Equal(t, map[string]any{
			"name": "cw", "enabled": 1.0, "gpgkey": "https://repo/key?v=1", "sslcacert": "/etc/ca.pem", "author": "me",
			"html":    "<a&b>",
			"baseurl": "https://repo.example/el9?arch=x86_64&access_token=&v=2",
			"list":    []any{map[string]any{"url": "http://mirror/"}, "https://c/d", ""},
			"file":    "[cw]\nbaseurl=https://repo/el9\ngpgcheck=1\n",
		}, got.Data)
	}

	for _, bad := range []string{"", "[]", "null", "{} {}", "{", "x: y"} {
		s := newTestServer(t, bootsrv.Config{
			Content: bootsrv.NewDir(writeTempDir(t, map[string]string{"install/repo.json": bad})),
		})
		w := sendRequest(t, s, "GET", "http://head/install/repo", "")
		require.Equal(t, 503, w.Code, bad)
		require.Contains(t, w.Body.String(), `"success":false`)
	}
	require.Equal(t, 404, sendRequest(t, newTestServer(t, bootsrv.Config{Content: bootsrv.NewDir(t.TempDir())}), "GET",
		"http://head/install/repo", "").Code)
}

func FuzzRepo(f *testing.F) {
	f.Add([]byte(`{"a":[{"b":"https://u:p@h/"}],"token":1}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		out, _, err := bootsrv.RedactRepoConfig(data)
		if err == nil && !json.Valid(out) {
			t.Errorf("%q gives %q", data, out)
		}
	})
}

// Settings whose names mean a password are not shown.
func TestRepoPasswordsAreRedacted(t *testing.T) {
	out, _, err := bootsrv.RedactRepoConfig([]byte(`{"user":"cw","pass":"hunter2","admin_pass":"hunter2",
		"file":"[cw]\nbaseurl=https://repo/el9?user=u&pass=hunter2\nproxy_pass = hunter2\nadmin_pass=hunter2\n"}`))
	require.NoError(t, err)
	require.NotContains(t, string(out), "hunter2")
}

// Configs rendered for a node pass the gate, also below /install.
func TestGateOfInstall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCoreServer(t, func(cfg *bootsrv.Config) {
			cfg.Gate = gateFunc(func(*bootsrv.Node, netip.Addr, string) (string, error) {
				return "", lifecycle.Denied.Errorf("no token")
			})
		})
		c.files.setFile("install/cw-install.tmpl", "#!/bin/sh\njoin {{.attr.role | sh}}\n")
		c.files.setFile("install/repo.json.tmpl", `{"role":{{.attr.role | json}}}`)
		require.Equal(t, 403, c.get("10.0.0.1", "/kickstart/host.ks").Code)
		require.Equal(t, 403, c.get("10.0.0.1", "/install/head/cw-install").Code)
		require.Equal(t, 403, c.get("10.0.0.1", "/install/repo").Code)
	})
}

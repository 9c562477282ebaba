package bootsrv_test

import (
	"encoding/json"
	"fmt"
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
	tests := []struct {
		name              string
		files             map[string]string
		wantOld, wantNew  string // for scyld-install and cw-install
		oldCode, newCode  int
		unknownClientCode int
	}{
		{
			name:              "both",
			files:             map[string]string{"install/scyld-install": "old", "install/cw-install": "new"},
			wantOld:           "old",
			wantNew:           "new",
			oldCode:           200,
			newCode:           200,
			unknownClientCode: 200,
		},
		{
			name:              "older name",
			files:             map[string]string{"install/scyld-install": "old"},
			wantOld:           "old",
			wantNew:           "old",
			oldCode:           200,
			newCode:           200,
			unknownClientCode: 200,
		},
		{
			name:              "newer name",
			files:             map[string]string{"install/cw-install": "new"},
			wantOld:           "new",
			wantNew:           "new",
			oldCode:           200,
			newCode:           200,
			unknownClientCode: 200,
		},
		{
			name: "template",
			files: map[string]string{
				"install/cw-install.tmpl": "#!/bin/sh\nhead={{sh .attr.ip}} base={{.base}}\n",
			},
			wantOld:           "#!/bin/sh\nhead='10.0.0.2' base=http://head1\n",
			wantNew:           "#!/bin/sh\nhead='10.0.0.2' base=http://head1\n",
			oldCode:           200,
			newCode:           200,
			unknownClientCode: 404,
		},
		{
			name:              "template for all",
			files:             map[string]string{"install/cw-install.tmpl": "base={{.base}}"},
			wantOld:           "base=http://head1",
			wantNew:           "base=http://head1",
			oldCode:           200,
			newCode:           200,
			unknownClientCode: 200,
		},
		{name: "none", oldCode: 404, newCode: 404, unknownClientCode: 404},
		{
			name:              "broken",
			files:             map[string]string{"install/cw-install.tmpl": "{{"},
			oldCode:           503,
			newCode:           503,
			unknownClientCode: 503,
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			s := newTestServer(t, bootsrv.Config{Content: bootsrv.NewDir(writeContentTree(t, tt.files)), Nodes: index})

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

			w := sendRequestFrom(t, s, "10.0.0.99", "GET", "http://head1/install/head/cw-install", "")
			require.Equal(t, tt.unknownClientCode, w.Code)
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
	dir := bootsrv.NewDir(writeContentTree(t, map[string]string{"install/repo.json": file}))
	s := newTestServer(t, bootsrv.Config{Content: dir})

	for range 2 { // the second request uses the cached file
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
			"name":      "cw",
			"enabled":   1.0,
			"gpgkey":    "https://repo/key?v=1",
			"sslcacert": "/etc/ca.pem",
			"author":    "me",
			"html":      "<a&b>",
			"baseurl":   "https://repo.example/el9?arch=x86_64&access_token=&v=2",
			"list":      []any{map[string]any{"url": "http://mirror/"}, "https://c/d", ""},
			"file":      "[cw]\nbaseurl=https://repo/el9\ngpgcheck=1\n",
		}, got.Data)
	}

	for _, bad := range []string{"", "[]", "null", "{} {}", "{", "x: y"} {
		t.Run(fmt.Sprintf("malformed file %q", bad), func(t *testing.T) {
			s := newTestServer(t, bootsrv.Config{
				Content: bootsrv.NewDir(writeContentTree(t, map[string]string{"install/repo.json": bad})),
			})

			w := sendRequest(t, s, "GET", "http://head/install/repo", "")

			require.Equal(t, 503, w.Code, bad)
			require.Contains(t, w.Body.String(), `"success":false`)
		})
	}

	t.Run("missing file", func(t *testing.T) {
		s := newTestServer(t, bootsrv.Config{Content: bootsrv.NewDir(t.TempDir())})
		require.Equal(t, 404, sendRequest(t, s, "GET", "http://head/install/repo", "").Code)
	})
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

// The gate also protects per-node templates below /install.
func TestGateOfInstall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newCoreServer(t, func(cfg *bootsrv.Config) {
			cfg.Gate = gateFunc(func(*bootsrv.Node, netip.Addr, string) (string, error) {
				return "", lifecycle.Denied.Errorf("no token")
			})
		})
		srv.files.setFile("install/cw-install.tmpl", "#!/bin/sh\njoin {{.attr.role | sh}}\n")
		srv.files.setFile("install/repo.json.tmpl", `{"role":{{.attr.role | json}}}`)

		require.Equal(t, 403, srv.get("10.0.0.1", "/kickstart/host.ks").Code)
		require.Equal(t, 403, srv.get("10.0.0.1", "/install/head/cw-install").Code)
		require.Equal(t, 403, srv.get("10.0.0.1", "/install/repo").Code)
	})
}

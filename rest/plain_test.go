package rest_test

import (
	"net/http"
	"os"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/sitefile"
)

// At a site without Cray services, a route works or refuses at once.
func TestRoutesWithoutCrayServices(t *testing.T) {
	l := startLab(t, lab.Config{Masters: 1, Workers: 4})
	removeCrayServices(t, l.SiteFile())
	rig.HideCSM(l.Cluster())
	srv := newServerFixture(t, l)

	unsupported := []struct{ method, path, body string }{
		{"PUT", "/etcd/ncn-m001/prepare", ""},
		{"POST", "/ncn/ncn-w001/backup", ""},
		{"POST", "/ncn/ncn-w001/restore", ""},
		{"POST", "/ncn/ncn-w001/wipe", ""},
		{"PUT", "/ncn/ncn-w001/boot-parameters", `{"image": {"path": "ncn-images/k8s", "version": "1"}}`},
		{"POST", "/ncn/rebuild", `{"hosts": ["ncn-w001"]}`},
	}
	for _, tt := range unsupported {
		t.Run(tt.path, func(t *testing.T) {
			got := srv.sendRequest(srv.admin, tt.method, "/apis/nls/v1"+tt.path, tt.body)

			assert.Equal(t, http.StatusBadRequest, got.code, got.body)
			assert.Regexp(t, "(is|are) nil|set gateway|platform does not support", got.body)
		})
	}

	t.Run("CRUS is not served", func(t *testing.T) {
		got := srv.sendRequest(srv.admin, "GET", "/apis/crus/session", "")

		require.Equal(t, http.StatusNotFound, got.code)
	})

	t.Run("reboot works", func(t *testing.T) {
		oldBootID := l.Cluster().Machine("ncn-w001").BootID()

		got := srv.sendRequest(srv.admin, "POST", "/apis/nls/v1/ncn/ncn-w001/reboot", "")

		require.Equal(t, http.StatusOK, got.code, got.body)
		require.NotEqual(t, oldBootID, l.Cluster().Machine("ncn-w001").BootID())
	})
}

// removeCrayServices rewrites a site file to use only Kubernetes and SSH.
func removeCrayServices(t *testing.T, siteFile string) {
	t.Helper()
	s, err := sitefile.Load(siteFile)
	require.NoError(t, err)
	defer s.Close()

	file := s.File
	for name, n := range file.Nodes {
		file.Nodes[name] = sitefile.Node{Addr: n.Addr}
	}
	text, err := yaml.Marshal(sitefile.File{
		Cluster:    file.Cluster,
		Inventory:  sitefile.FromKubernetes,
		Kubeconfig: file.Kubeconfig,
		SSH:        file.SSH,
		Journal:    file.Journal,
		Nodes:      file.Nodes,
		Poll:       file.Poll,
		Settle:     file.Settle,
	})
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(siteFile, text, 0o600))
}

func TestServerRebuildsANodeOfTheKubeadmLab(t *testing.T) {
	l := startLab(t, lab.Config{Kubeadm: true, Masters: 1, Workers: 2})
	srv := newServerFixture(t, l)

	status := srv.waitForJob(t, srv.sendRequest(srv.admin, "POST", "/ncn/rebuild", `{"hosts": ["worker1"]}`))

	require.EqualValues(t, "done", status.State)
	require.Equal(t, 2, srv.findNode("worker1").Generation, "the node is reinstalled exactly once")
	require.Empty(t, l.Violations())
}

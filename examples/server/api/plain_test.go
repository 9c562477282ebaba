package api_test

import (
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle/examples/lab"
	"github.com/ncnkit/lifecycle/examples/site"
)

// At a site without Cray services, a route works or refuses at once.
func TestRoutesWithoutCrayServices(t *testing.T) {
	l := startLab(t, lab.Config{Masters: 1, Workers: 4})
	s, err := site.Load(l.SiteFile())
	require.NoError(t, err)
	defer s.Close()
	f := s.File
	for name, n := range f.Nodes {
		f.Nodes[name] = site.Node{Addr: n.Addr}
	}
	text, err := yaml.Marshal(site.File{
		Cluster: f.Cluster, Inventory: site.FromKubernetes, Kubeconfig: f.Kubeconfig, SSH: f.SSH, Journal: f.Journal,
		Nodes: f.Nodes, Poll: f.Poll,
		Settle: f.Settle,
	})
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(l.SiteFile(), text, 0o600))
	r := newServerFixture(t, l, nil)

	for _, request := range []string{
		"PUT /etcd/ncn-m001/prepare ",
		"POST /ncn/ncn-w001/backup ",
		"POST /ncn/ncn-w001/restore ",
		"POST /ncn/ncn-w001/wipe ",
		`PUT /ncn/ncn-w001/boot-parameters {"image": {"path": "ncn-images/k8s", "version": "1"}}`,
		`POST /ncn/rebuild {"hosts": ["ncn-w001"]}`,
	} {
		words := strings.SplitN(request, " ", 3)
		got := r.sendRequest(r.admin, words[0], "/apis/nls/v1"+words[1], words[2])
		assert.Equal(t, http.StatusBadRequest, got.code, "%s: %s", request, got.body)
		assert.Regexp(t, "(is|are) nil|set gateway|platform does not support", got.body, request)
	}
	require.Equal(t, http.StatusNotFound, r.sendRequest(r.admin, "GET", "/apis/crus/session", "").code)
	boot := l.Cluster().Machine("ncn-w001").BootID()
	got := r.sendRequest(r.admin, "POST", "/apis/nls/v1/ncn/ncn-w001/reboot", "")
	require.Equal(t, http.StatusOK, got.code, got.body)
	require.NotEqual(t, boot, l.Cluster().Machine("ncn-w001").BootID())
}

func TestServerRebuildsANodeOfTheKubeadmLab(t *testing.T) {
	l := startLab(t, lab.Config{Kubeadm: true, Masters: 1, Workers: 2})
	r := newServerFixture(t, l, nil)
	status := r.waitForJob(t, r.sendRequest(r.admin, "POST", "/ncn/rebuild", `{"hosts": ["worker1"]}`))
	require.EqualValues(t, "done", status.State)
	require.Equal(t, 2, r.findNode("worker1").Generation)
	require.Empty(t, l.Violations())
}

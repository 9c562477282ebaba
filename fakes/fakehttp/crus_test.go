package fakehttp_test

import (
	"net/http"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/bos"
	"github.com/ncnkit/lifecycle/crus/crustest"
	"github.com/ncnkit/lifecycle/crus/hsm"
	"github.com/ncnkit/lifecycle/crus/slurm"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
)

// crusTransportVariants returns the transports of a CRUS session: in memory, and the HTTP adapters
// with scontrol on a node.
func crusTransportVariants(cluster *fakes.Cluster) map[string]crus.Session {
	client := &http.Client{Transport: handlerTransport{fakehttp.New(fakehttp.Config{Cluster: cluster})}}
	groups := hsm.New(hsm.Config{URL: "http://gw.test/apis/smd/hsm/v2", HTTP: client})
	return map[string]crus.Session{
		"memory": {Groups: cluster.Groups(), Boot: cluster.BOS(), WLM: cluster.Slurm()},
		"HTTP": {
			Groups: groups,
			Boot:   bos.New(bos.Config{URL: "http://gw.test/apis/bos", HTTP: client, Inventory: groups}),
			WLM: slurm.New(slurm.Config{
				Runner: cluster.Exec(), Node: lifecycle.Node{Name: "ncn-w001"}, Names: groups,
			}),
		},
	}
}

func newComputeSite(tb fakes.TB) (*fakes.Cluster, crustest.Site) {
	cluster := fakes.NewCluster(tb, fakes.Layout{Workers: 1, Compute: 4})
	compute := cluster.Compute()
	compute.CreateGroup("all", compute.Nodes()...)
	for _, label := range []string{"empty", "upgrading", "failed"} {
		compute.CreateGroup(label)
	}
	compute.CreateBOSTemplate("cos", "all")

	return cluster, crustest.Site{
		Nodes: compute.Nodes(), Group: "empty", Template: "cos", PollInterval: time.Second, Timeout: time.Hour,
		BootID:   func(node string) (string, error) { return strconv.Itoa(compute.BootCount(node)), nil },
		StartJob: func(node string) error { compute.RunJobs(node, time.Minute); return nil },
	}
}

func TestComputeConforms(t *testing.T) {
	for _, transport := range []string{"memory", "HTTP"} {
		t.Run(transport, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, site := newComputeSite(t)
				session := crusTransportVariants(cluster)[transport]

				crustest.Groups(t, session.Groups, site)
				crustest.WLM(t, session.WLM, site)
				require.NoError(t, session.WLM.Drain(t.Context(), site.Nodes, "test"))
				crustest.Boot(t, session.Boot, site)

				require.Zero(t, cluster.Compute().BootCount(site.Nodes[2]), "it was not selected")
			})
		})
	}
}

// TestSessionOverTheWire runs a session with the adapters, while responses are lost.
func TestSessionOverTheWire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, site := newComputeSite(t)
		session := crusTransportVariants(cluster)["HTTP"]
		session.Spec = crus.Spec{
			StartingLabel: "all", UpgradingLabel: "upgrading", FailedLabel: "failed", UpgradeStepSize: 2,
			UpgradeTemplateID: "cos", WorkloadManagerType: "slurm",
		}

		compute := cluster.Compute()
		compute.KeepAllNodesBusy(10 * time.Minute)
		compute.SetBootFault(site.Nodes[1], memcompute.NotConfigured)
		cluster.LoseReply(fakes.Match{Op: fakes.BOSStart})
		cluster.LoseReply(fakes.Match{Op: fakes.GroupChange, Count: 3})
		cluster.LoseReply(fakes.Exec.Command("slurm.update").Times(2))
		cluster.Fail(fakes.Exec.Command("slurm.show").After(5).Times(9), lifecycle.Unavailable)
		session.Journal = cluster.Journal()

		err := crus.Run(t.Context(), session)

		require.ErrorAs(t, err, new(*crus.NodesError))
		require.Equal(t, site.Nodes[1:2], compute.GroupMembers("failed"))
		require.Equal(t, 2, fakeaccess.ClusterOf(cluster).ComputeAdmin().BootSessionCount())
		for _, node := range site.Nodes {
			require.Equal(t, 1, compute.BootCount(node), node)
		}
	})
}

// The upgrading group is empty until the session fills it, so a template that names the group
// covers each node at its turn.
func TestTemplateMayNameTheUpgradingGroup(t *testing.T) {
	tests := map[string]struct {
		groups    []string
		isRefused bool
	}{
		"alone":               {groups: []string{"upgrading"}},
		"with another group":  {groups: []string{"first", "upgrading"}},
		"another empty group": {groups: []string{"first", "empty"}, isRefused: true},
		"the failed group":    {groups: []string{"failed"}, isRefused: true},
	}
	for name, row := range tests {
		for _, transport := range []string{"memory", "HTTP"} {
			t.Run(name+"/"+transport, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					cluster, site := newComputeSite(t)
					compute := cluster.Compute()
					compute.CreateGroup("first", site.Nodes[0])
					compute.CreateBOSTemplate("new", row.groups...)
					session := crusTransportVariants(cluster)[transport]
					session.Spec = crus.Spec{
						StartingLabel: "all", UpgradingLabel: "upgrading", FailedLabel: "failed", UpgradeStepSize: 3,
						UpgradeTemplateID: "new", WorkloadManagerType: "slurm",
					}
					session.Journal = cluster.Journal()

					err := crus.Run(t.Context(), session)

					if row.isRefused {
						require.ErrorIs(t, err, lifecycle.Invalid)
						require.Empty(t, cluster.Calls())
						return
					}
					require.NoError(t, err)
					for _, node := range site.Nodes {
						require.Equal(t, "new", compute.LastBootedImage(node), node)
						require.Equal(t, 1, compute.BootCount(node), node)
					}
				})
			})
		}
	}
}

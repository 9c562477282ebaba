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
)

// crusTransportVariants returns the transports of a CRUS session: in memory, and the HTTP adapters
// with scontrol on a node.
func crusTransportVariants(w *fakes.Cluster) map[string]crus.Session {
	client := &http.Client{Transport: handlerTransport{fakehttp.New(fakehttp.Config{Cluster: w})}}
	groups := hsm.New(hsm.Config{URL: "http://gw.test/apis/smd/hsm/v2", HTTP: client})
	return map[string]crus.Session{
		"memory": {Groups: w.Groups(), Boot: w.BOS(), WLM: w.Slurm()},
		"wire": {Groups: groups, Boot: bos.New(bos.Config{
			URL: "http://gw.test/apis/bos", HTTP: client, Inventory: groups,
		}),
			WLM: slurm.New(slurm.Config{Runner: w.Exec(), Node: lifecycle.Node{Name: "ncn-w001"}, Names: groups})},
	}
}

func newComputeSite(tb fakes.TB) (*fakes.Cluster, crustest.Site) {
	w := fakes.NewCluster(tb, fakes.Layout{Workers: 1, Compute: 4})
	c := w.Compute()
	c.CreateGroup("all", c.Nodes()...)
	for _, label := range []string{"empty", "upgrading", "failed"} {
		c.CreateGroup(label)
	}
	c.CreateBOSTemplate("cos", "all")
	return w, crustest.Site{
		Nodes: c.Nodes(), Group: "empty", Template: "cos", PollInterval: time.Second, Timeout: time.Hour,
		BootID:   func(node string) (string, error) { return strconv.Itoa(c.BootCount(node)), nil },
		StartJob: func(node string) error { c.RunJobs(node, time.Minute); return nil },
	}
}

func TestComputeConforms(t *testing.T) {
	for _, face := range []string{"memory", "wire"} {
		t.Run(face, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, site := newComputeSite(t)
				s := crusTransportVariants(w)[face]
				crustest.Groups(t, s.Groups, site)
				crustest.WLM(t, s.WLM, site)
				require.NoError(t, s.WLM.Drain(t.Context(), site.Nodes, "test"))
				crustest.Boot(t, s.Boot, site)
				require.Zero(t, w.Compute().BootCount(site.Nodes[2]), "it was not selected")
			})
		})
	}
}

// TestSessionOverTheWire runs a session with the adapters, while responses are lost.
func TestSessionOverTheWire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, site := newComputeSite(t)
		s := crusTransportVariants(w)["wire"]
		s.Spec = crus.Spec{
			StartingLabel: "all", UpgradingLabel: "upgrading", FailedLabel: "failed", UpgradeStepSize: 2,
			UpgradeTemplateID: "cos", WorkloadManagerType: "slurm",
		}
		c := w.Compute()
		c.KeepAllNodesBusy(10 * time.Minute)
		c.SetBootFault(site.Nodes[1], memcompute.NotConfigured)
		w.LoseReply(fakes.Match{Op: fakes.BOSStart})
		w.LoseReply(fakes.Match{Op: fakes.GroupChange, Count: 3})
		w.LoseReply(fakes.Exec.Command("slurm.update").Times(2))
		w.Fail(fakes.Exec.Command("slurm.show").After(5).Times(9), lifecycle.Unavailable)
		s.Journal = w.Journal()
		require.ErrorAs(t, crus.Run(t.Context(), s), new(*crus.NodesError))
		require.Equal(t, site.Nodes[1:2], c.GroupMembers("failed"))
		require.Equal(t, 2, c.BootSessionCount())
		for _, x := range site.Nodes {
			require.Equal(t, 1, c.BootCount(x), x)
		}
	})
}

// The upgrading group is empty until the session fills it, so a template that names the group
// covers each node at its turn.
func TestTemplateMayNameTheUpgradingGroup(t *testing.T) {
	for name, row := range map[string]struct {
		groups    []string
		isRefused bool
	}{
		"alone":               {groups: []string{"upgrading"}},
		"with another group":  {groups: []string{"first", "upgrading"}},
		"another empty group": {groups: []string{"first", "empty"}, isRefused: true},
		"the failed group":    {groups: []string{"failed"}, isRefused: true},
	} {
		for _, face := range []string{"memory", "wire"} {
			t.Run(name+"/"+face, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w, site := newComputeSite(t)
					c := w.Compute()
					c.CreateGroup("first", site.Nodes[0])
					c.CreateBOSTemplate("new", row.groups...)
					s := crusTransportVariants(w)[face]
					s.Spec = crus.Spec{
						StartingLabel: "all", UpgradingLabel: "upgrading", FailedLabel: "failed", UpgradeStepSize: 3,
						UpgradeTemplateID: "new", WorkloadManagerType: "slurm",
					}
					s.Journal = w.Journal()

					err := crus.Run(t.Context(), s)

					if row.isRefused {
						require.ErrorIs(t, err, lifecycle.Invalid)
						require.Empty(t, w.Calls())
						return
					}
					require.NoError(t, err)
					for _, x := range site.Nodes {
						require.Equal(t, "new", c.LastBootedImage(x), x)
						require.Equal(t, 1, c.BootCount(x), x)
					}
				})
			})
		}
	}
}

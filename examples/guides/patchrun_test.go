package guides

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

func patchDatabasesThenWeb(ctx context.Context, s *ncn.Site, id string) error {
	s.Groups = map[string]ncn.Group{
		"db":  {OneAtATime: true},
		"web": {After: []string{"db"}},
	}
	hosts, err := s.FilterHosts(ctx, ncn.HostFilter{Groups: []string{"db", "web"}})
	if err != nil {
		return err
	}

	spec := ncn.Spec{
		Op: ncn.OpMaintain, Hosts: hosts,
		Actions:  []ncn.Use{{Name: ncn.Patch}},
		RebootIf: ncn.RebootRequired,
		Policy:   rollout.Policy{Canary: 1, MaxConcurrent: 2},
	}
	return job.New(s.Journal, ncn.Kind(s)).Run(ctx, spec, job.WithID(id))
}

// newShopWithUpdates returns three web servers and two databases, each with an update.
func newShopWithUpdates(t *testing.T) *fakes.Cluster {
	groups := map[string]string{"host1": "web", "host2": "web", "host3": "web", "host4": "db", "host5": "db"}
	cluster := fakes.NewCluster(t, fakes.Layout{Standalone: 5, Groups: groups})
	for host := range groups {
		cluster.Machine(host).SetUpdates(fakes.Updates{Pending: []string{"openssl"}})
	}
	return cluster
}

func listPatchedHosts(cluster *fakes.Cluster) (hosts []string) {
	for _, call := range cluster.Calls() {
		if call.Name == "action.patch.install" {
			hosts = append(hosts, call.Host)
		}
	}
	return hosts
}

func TestPatchRunOverGroups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newShopWithUpdates(t)
		cluster.Machine("host1").SetUpdates(fakes.Updates{Pending: []string{"kernel"}, NeedsReboot: true})
		cluster.Machine("host3").SetUpdates(fakes.Updates{})

		require.NoError(t, patchDatabasesThenWeb(t.Context(), cluster.Site(), "patch-1"))

		require.Equal(t, []string{"host4", "host5", "host1", "host2"}, listPatchedHosts(cluster))
		for host, boots := range map[string]int{"host1": 2, "host2": 1, "host3": 1, "host4": 1, "host5": 1} {
			require.Equal(t, boots, cluster.Machine(host).BootCount(), host)
		}
		cluster.AssertInService(t)
	})
}

func TestPatchRunTakesTwoWebServersOnceACanaryHasRebooted(t *testing.T) {
	for name, reboots := range map[string]bool{"the canary reboots": true, "it needs no reboot": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newShopWithUpdates(t)
				cluster.Machine("host1").SetUpdates(fakes.Updates{Pending: []string{"kernel"}, NeedsReboot: reboots})
				slow := fakes.Updates{Pending: []string{"openssl"}, Install: 40 * time.Minute}
				cluster.Machine("host2").SetUpdates(slow)
				cluster.Machine("host3").SetUpdates(slow)
				began := time.Now()

				require.NoError(t, patchDatabasesThenWeb(t.Context(), cluster.Site(), "patch-1"))

				require.Equal(t, reboots, time.Since(began) < 2*slow.Install, "whether the installations overlap")
			})
		})
	}
}

func TestPatchRunHaltsAtTheCanaryOfTheSecondGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newShopWithUpdates(t)
		var tried []string
		cluster.HandleCommand("action.patch.install",
			func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
				tried = append(tried, m.Name())
				if m.Name() == "host1" {
					return &lifecycle.ExitError{Status: 100}
				}
				return nil
			})

		err := patchDatabasesThenWeb(t.Context(), cluster.Site(), "patch-1")

		require.ErrorContains(t, err, "host1")
		require.Equal(t, []string{"host4", "host5", "host1"}, tried)
	})
}

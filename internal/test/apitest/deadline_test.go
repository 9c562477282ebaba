package apitest_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

func TestExpiredDeadlineIsTimeoutInEveryPackage(t *testing.T) {
	const node = "ncn-w001"
	tests := map[string]func(context.Context, *fakes.Cluster) error{
		"ncn":  func(ctx context.Context, c *fakes.Cluster) error { return ncn.Reboot(ctx, c.Site().Host(node)) },
		"kube": func(ctx context.Context, c *fakes.Cluster) error { return kube.Drain(ctx, c.Kube(), node) },
		"crus": func(ctx context.Context, c *fakes.Cluster) error { return crus.Run(ctx, newSession(c)) },
		"backup": func(ctx context.Context, c *fakes.Cluster) error {
			return backup.CheckStoreRoundTrip(ctx, c.Backups())
		},
		"power": func(ctx context.Context, c *fakes.Cluster) error {
			return power.TurnOn(ctx, c.Power(), power.BMC{Host: c.Machine(node).BMC()})
		},
		"bss": func(ctx context.Context, c *fakes.Cluster) error {
			return bss.DisarmDiskWipe(ctx, c.BSS(), c.Machine(node).XName())
		},
		"etcd": func(ctx context.Context, c *fakes.Cluster) error {
			_, err := etcd.AddMemberIfAbsent(ctx, c.Etcd(), "https://10.0.0.9:2380", 0)
			return err
		},
	}
	for name, call := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 2, Compute: 1})
				ctx, cancel := context.WithTimeout(t.Context(), 0)
				defer cancel()

				err := call(ctx, cluster)

				require.Equal(t, lifecycle.Timeout, lifecycle.KindOf(err), err)
			})
		})
	}
}

func TestDeadlineAfterADisruptionIsTemporaryOnlyWithAnID(t *testing.T) {
	tests := map[string]struct {
		hangsIn   ncn.Phase
		option    ncn.Option
		noJournal bool
		want      lifecycle.Kind
	}{
		"in service":                 {hangsIn: ncn.BeforeDisruption, want: lifecycle.Timeout},
		"drained":                    {hangsIn: ncn.Drained, want: lifecycle.Incomplete},
		"rebooted":                   {hangsIn: ncn.Booted, want: lifecycle.Incomplete},
		"rebooted without a journal": {hangsIn: ncn.Booted, noJournal: true, want: lifecycle.Incomplete},
		"rebooted with an ID":        {hangsIn: ncn.Booted, option: ncn.WithID("ticket"), want: lifecycle.Timeout},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				site := fakes.NewCluster(t, fakes.Layout{Workers: 2}).Site()
				hang := func(ctx context.Context, _ ncn.Task) error { <-ctx.Done(); return ctx.Err() }
				site.Actions = []ncn.Action{{Name: "hang", Phase: tc.hangsIn, Applies: ncn.Always, Do: ncn.Func(hang)}}
				if tc.noJournal {
					site.Journal = nil
				}
				ctx, cancel := context.WithTimeout(t.Context(), 30*time.Minute)
				defer cancel()

				err := ncn.Reboot(ctx, site.Host("ncn-w001"), tc.option)

				require.Equal(t, tc.want, lifecycle.KindOf(err), err)
				require.ErrorIs(t, err, context.DeadlineExceeded)
				require.NotErrorIs(t, err, lifecycle.Canceled)
			})
		})
	}
}

func TestDeadlineOfAComputeUpgradeIsTemporaryOnlyWithAnID(t *testing.T) {
	for id, want := range map[string]lifecycle.Kind{"": lifecycle.Incomplete, "ticket": lifecycle.Timeout} {
		t.Run("ID="+id, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Compute: 1})
				cluster.Compute().KeepAllNodesBusy(24 * time.Hour)
				session := newSession(cluster)
				session.ID = id
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()

				err := crus.Run(ctx, session)

				require.Equal(t, want, lifecycle.KindOf(err), err)
			})
		})
	}
}

// newSession returns an upgrade of the first compute node.
func newSession(c *fakes.Cluster) crus.Session {
	node := c.Compute().Nodes()[0]
	c.Compute().CreateGroup("all", node)
	c.Compute().CreateBOSTemplate("new", "all")

	spec := crus.Spec{Nodes: node, UpgradeStepSize: 1, UpgradeTemplateID: "new"}
	return crus.Session{Spec: spec, Boot: c.BOS(), WLM: c.Slurm(), Journal: c.Journal()}
}

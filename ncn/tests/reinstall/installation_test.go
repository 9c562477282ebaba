package reinstall_test

import (
	"context"
	"encoding/json"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/netboot"
)

func TestUpgradeWithoutAnImageErasesNothing(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		forWorkers := ncn.Spec{WorkerImage: &ncn.ImageRef{Path: "debian", Version: "13"}}
		for _, installer := range []ncn.Installer{n.Site.Installer, &rig.FlagInstaller{W: n.Cluster}} {
			n.Site.Installer = installer
			require.ErrorIs(t, ncn.Upgrade(t.Context(), n.Site, []string{n.Node}), lifecycle.Invalid)
			err := ncn.Upgrade(t.Context(), n.Site, []string{n.Node, "master1"}, forWorkers)
			require.ErrorIs(t, err, lifecycle.Invalid)
		}
		n.RequireOldSystem()
	})
}

func TestUpgradeWithoutAnImageNeedsNewBootParameters(t *testing.T) {
	roles := map[string]lifecycle.Role{"ncn-w002": ncn.Worker, "ncn-m002": ncn.Master, "ncn-s002": ncn.Storage}
	for node, role := range roles {
		synctest.Test(t, func(t *testing.T) {
			cluster := fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM12, Masters: 3, Workers: 3, Storage: 3})
			ctx, site, hosts := t.Context(), cluster.Site(), []string{node}
			require.ErrorIs(t, ncn.Upgrade(ctx, site, hosts), lifecycle.Precondition, node)
			require.Equal(t, 1, cluster.Machine(node).Generation(), node)

			set := ncn.Spec{Op: ncn.OpSetBootParameters, Hosts: hosts, Role: role}
			set.Image = rig.UpgradeSpec(node).ImageFor(role)
			require.NoError(t, rig.NewJobService(site).Run(ctx, set), node)
			for range 2 {
				require.NoError(t, ncn.Upgrade(ctx, site, hosts), node)
				require.Equal(t, 2, cluster.Machine(node).Generation(), node)
			}
		})
	}
}

func TestRebuildAtAnInstallerWithoutAnImageErasesNothing(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		templates, err := netboot.Templates("fai")
		require.NoError(t, err)
		n.Site.Installer = netboot.New(netboot.Config{
			Journal: n.Site.Journal, OwnLogin: true,
			Server: bootsrv.Config{Content: bootsrv.NewFS(templates), BaseURL: "http://10.77.0.1:8080"},
		})
		_, err = rig.PlanSpec(t.Context(), n.Site, n.Spec())
		require.ErrorIs(t, err, lifecycle.Invalid)
		require.ErrorContains(t, err, "image")
	})
}

type needlessJoin struct{ ncn.Func }

func (needlessJoin) Plan(context.Context, ncn.Task) (json.RawMessage, error) {
	return nil, ncn.NotNeeded
}

func TestSiteWithoutAWayToJoinErasesNothing(t *testing.T) {
	type action = ncn.Action
	for name, tt := range map[string]struct {
		change func(*action, *ncn.Spec)
		advice string // empty if the node can join
	}{
		"own action":    {func(*action, *ncn.Spec) {}, ""},
		"no action":     {func(a *action, _ *ncn.Spec) { a.Phase = ncn.Booted }, "add an action"},
		"for masters":   {func(a *action, _ *ncn.Spec) { a.Roles = []lifecycle.Role{ncn.Master} }, "add an action"},
		"for upgrades":  {func(a *action, _ *ncn.Spec) { a.Ops = []ncn.Op{ncn.OpUpgrade} }, "add an action"},
		"waived":        {func(a *action, s *ncn.Spec) { s.Waive = ncn.Waivers{a.Name: "slow"} }, "do not waive"},
		"not needed":    {func(a *action, _ *ncn.Spec) { a.Do = needlessJoin{} }, "not needed"},
		"not requested": {func(a *action, _ *ncn.Spec) { a.Applies = ncn.OnRequest }, "request the action"},
		"requested": {func(a *action, s *ncn.Spec) {
			a.Applies = ncn.OnRequest
			s.Actions = []ncn.Use{{Name: a.Name}}
		}, ""},
		"by itself":             {func(a *action, _ *ncn.Spec) { *a = ncn.JoinsByItself() }, ""},
		"masters by themselves": {func(a *action, _ *ncn.Spec) { *a = ncn.JoinsByItself(ncn.Master) }, "add an action"},
	} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				spec, do := n.Spec(), ncn.Func(func(context.Context, ncn.Task) error { return nil })
				n.Site.Platform = ncn.Platform{}
				n.Site.Actions = []action{{Name: "enroll", Phase: ncn.Join, Applies: ncn.Always, Do: do}}
				tt.change(&n.Site.Actions[0], &spec)
				_, err := rig.PlanSpec(t.Context(), n.Site, spec)
				if tt.advice == "" {
					require.NoError(t, err)
					return
				}
				require.ErrorContains(t, err, tt.advice)
				require.ErrorIs(t, n.Rebuild(spec), lifecycle.Invalid)
				n.RequireOldSystem()
			})
		})
	}
}

func TestWipeWithoutAWayToJoinIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := fakes.NewCluster(t, fakes.Layout{Workers: 3}).Site()
		host := site.Host("ncn-w002")
		require.NoError(t, ncn.PreRebuild(t.Context(), host, ncn.Worker))
		require.NoError(t, ncn.Backup(t.Context(), host))
		site.Platform.Actions = nil
		err := ncn.Wipe(t.Context(), host, ncn.Worker)
		require.ErrorIs(t, err, lifecycle.Invalid)
		require.ErrorContains(t, err, "no action joins")
	})
}

package csm

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// checks returns the checks that CSM adds to the built-in ones.
func (p *plugin) checks(site *ncn.Site) (table []ncn.Check) {
	const mandatory, waivable = ncn.Mandatory, ncn.Waivable
	var (
		masters = []lifecycle.Role{lifecycle.Master}
		workers = []lifecycle.Role{lifecycle.Worker}
		storage = []lifecycle.Role{lifecycle.Storage}
	)
	clusterWide := []string{ // these depend on the request or the cluster, not on the node
		"cfs-configuration", "image-role", "dvs-removal", "etcd-clusters", "hooks", "docs-package", "spire-script",
		"ceph-images", "release-upgrade",
	}

	addFor := func(reason string, ops ...ncn.Op) func(ncn.CheckStage, []ncn.Check) {
		return func(before ncn.CheckStage, rows []ncn.Check) {
			for _, c := range rows {
				c.Before = before
				c.Ops = ops
				c.OpsReason = reason
				c.ClusterWide = slices.Contains(clusterWide, c.Name)
				table = append(table, c)
			}
		}
	}
	forImages := addFor("only these choose an image", ncn.OpRebuild, ncn.OpSetBootParameters)
	forRebuilds := addFor("only a new system needs it", ncn.OpRebuild)
	hasNoShutdown := func(op ncn.Op) bool { return !slices.Contains(op.CheckStages(), ncn.Shutdown) }
	forShutdowns := addFor("a drain leaves the node running", slices.DeleteFunc(ncn.Ops(), hasNoShutdown)...)

	forImages(ncn.Planning, []ncn.Check{
		{Name: "image-release", Waiver: waivable, Run: ifChoosesImage(p.checkImageIsNotOlder)},
		{
			Name:   "image-role",
			Waiver: waivable,
			Roles:  slices.Concat(masters, workers),
			Run:    ifChoosesImage(p.checkImageRole),
		},
		{Name: "dvs-removal", Waiver: waivable, Roles: workers, Run: ifChoosesImage(p.checkImageKeepsDVS)},
		{Name: "etcd-clusters", Waiver: mandatory, Roles: masters, Run: ifChoosesImage(p.checkNoLegacyEtcdClusters)},
	})
	forRebuilds(ncn.Planning, []ncn.Check{
		{Name: "hooks", Waiver: waivable, Roles: workers, Run: ifErases(checkNoCustomArgoHooks)},
		{Name: "docs-package", Waiver: waivable, Roles: masters, Run: ifErases(p.checkDocsPackageAvailable)},
		{Name: "spire-script", Waiver: mandatory, Roles: storage, Run: ifErases(checkMasterHasSpireScript)},
		{Name: "ceph-images", Waiver: mandatory, Roles: storage, Run: ifErases(checkCephImagesNotLocal)},
	})

	servers := []ncn.Check{
		{Name: waiveDVS, Waiver: waivable, Roles: workers, Run: p.checkDVSCapacity,
			Summary: "enough other workers serve DVS, if the node does"},
		{Name: waiveISCSITargets, Waiver: waivable, Roles: workers, Run: p.checkISCSICapacity,
			Summary: "enough other workers serve iSCSI, if the node does"},
		{Name: waiveISCSIClients, Waiver: waivable, Roles: workers, Run: p.checkISCSIClientsCanFailOver,
			Summary: "all iSCSI clients can tolerate the loss of the node"},
	}
	forShutdowns(ncn.Planning, servers)
	forShutdowns(ncn.Shutdown, servers)

	if p.BSS != nil {
		forRebuilds(ncn.Planning, []ncn.Check{
			{Name: "release-upgrade", Waiver: waivable, Run: ifErases(p.checkPreparedForRelease)},
		})
	}
	if p.CFS != nil {
		notFailed := ncn.Check{Name: "cfs-failed", Waiver: waivable, Run: p.checkCFSNotFailed,
			Summary: "the node's CFS configuration has not failed"}
		isIdle := ncn.Check{
			Name:    "cfs-idle",
			Waiver:  waivable,
			Run:     p.checkCFSIdle,
			Timeout: configurationTimeout(site),
			Summary: "CFS is not configuring the node",
		}
		forRebuilds(ncn.Planning, []ncn.Check{
			{Name: "cfs-configuration", Waiver: mandatory, Run: p.checkConfigurationExists},
		})
		forShutdowns(ncn.Planning, []ncn.Check{notFailed})
		forShutdowns(ncn.Disruption, []ncn.Check{isIdle, notFailed})
	}
	return table
}

type checkFunc = func(context.Context, ncn.Task) error

// ifErases skips check for operations that do not erase the node, and for a node that is already up
// to date.
func ifErases(check checkFunc) checkFunc {
	return func(ctx context.Context, t ncn.Task) error {
		if !t.Outline.Erases || !t.Op.Erases() {
			return nil
		}
		return check(ctx, t)
	}
}

// ifChoosesImage is like ifErases, but also runs check when an image is set for a later boot.
func ifChoosesImage(check checkFunc) checkFunc {
	return func(ctx context.Context, t ncn.Task) error {
		if t.Op != ncn.OpSetBootParameters || t.Spec.Image == nil {
			return ifErases(check)(ctx, t)
		}
		// If the node is unreachable, From is empty, so any image counts as new.
		t.Outline.From, _ = machineOf(t).runningImage(ctx)
		return check(ctx, t)
	}
}

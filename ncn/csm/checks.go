package csm

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// checks returns CSM's part of the table of checks.
func (p *plugin) checks(site *ncn.Site) (table []ncn.Check) {
	const must, may = ncn.Mandatory, ncn.Waivable
	var (
		masters = []lifecycle.Role{lifecycle.Master}
		workers = []lifecycle.Role{lifecycle.Worker}
		storage = []lifecycle.Role{lifecycle.Storage}
	)
	clusterWide := []string{ // these judge the request or the cluster, and not the node
		"cfs-configuration", "image-role", "dvs-removal", "etcd-clusters", "hooks", "docs-package", "spire-script",
		"ceph-images", "release-upgrade",
	}
	addFor := func(reason string, ops ...ncn.Op) func(ncn.Moment, []ncn.Check) {
		return func(before ncn.Moment, rows []ncn.Check) {
			for _, c := range rows {
				c.Before, c.Ops, c.OpsReason = before, ops, reason
				c.ClusterWide = slices.Contains(clusterWide, c.Name)
				table = append(table, c)
			}
		}
	}
	forImages := addFor("only these choose an image", ncn.OpRebuild, ncn.OpSetBootParameters)
	forRebuilds := addFor("only a new system needs it", ncn.OpRebuild)
	hasNoShutdown := func(op ncn.Op) bool { return !slices.Contains(op.Moments(), ncn.Shutdown) }
	forShutdowns := addFor("a drain leaves the node running", slices.DeleteFunc(ncn.Ops(), hasNoShutdown)...)

	forImages(ncn.Planning, []ncn.Check{
		{Name: "image-release", Waiver: may, Run: ifChoosesImage(p.checkImageIsNotOlder)},
		{
			Name:   "image-role",
			Waiver: may,
			Roles:  slices.Concat(masters, workers),
			Run:    ifChoosesImage(p.checkImageRole),
		},
		{Name: "dvs-removal", Waiver: may, Roles: workers, Run: ifChoosesImage(p.checkImageKeepsDVS)},
		{Name: "etcd-clusters", Waiver: must, Roles: masters, Run: ifChoosesImage(p.checkNoLegacyEtcdClusters)},
	})
	forRebuilds(ncn.Planning, []ncn.Check{
		{Name: "hooks", Waiver: may, Roles: workers, Run: ifErases(checkNoCustomArgoHooks)},
		{Name: "docs-package", Waiver: may, Roles: masters, Run: ifErases(p.checkDocsPackageAvailable)},
		{Name: "spire-script", Waiver: must, Roles: storage, Run: ifErases(checkMasterHasSpireScript)},
		{Name: "ceph-images", Waiver: must, Roles: storage, Run: ifErases(checkCephImagesNotLocal)},
	})
	servers := []ncn.Check{
		{Name: waiveDVS, Waiver: may, Roles: workers, Run: p.checkDVSCapacity,
			Summary: "enough other workers serve DVS, if the node does"},
		{Name: waiveISCSITargets, Waiver: may, Roles: workers, Run: p.checkISCSICapacity,
			Summary: "enough other workers serve iSCSI, if the node does"},
		{Name: waiveISCSIClients, Waiver: may, Roles: workers, Run: p.checkISCSIClientsCanFailOver,
			Summary: "all iSCSI clients can do without the node"},
	}
	forShutdowns(ncn.Planning, servers)
	forShutdowns(ncn.Shutdown, servers)
	if p.BSS != nil {
		forRebuilds(
			ncn.Planning,
			[]ncn.Check{{Name: "release-upgrade", Waiver: may, Run: ifErases(p.checkPreparedForRelease)}},
		)
	}
	if p.CFS != nil {
		notFailed := ncn.Check{Name: "cfs-failed", Waiver: may, Run: p.checkCFSNotFailed,
			Summary: "CFS shows no failure of the node"}
		isIdle := ncn.Check{Name: "cfs-idle", Waiver: may, Run: p.checkCFSIdle, Timeout: configurationTimeout(site),
			Summary: "CFS is not configuring the node"}
		forRebuilds(
			ncn.Planning,
			[]ncn.Check{{Name: "cfs-configuration", Waiver: must, Run: p.checkConfigurationExists}},
		)
		forShutdowns(ncn.Planning, []ncn.Check{notFailed})
		forShutdowns(ncn.Disruption, []ncn.Check{isIdle, notFailed})
	}
	return table
}

type checkFunc = func(context.Context, ncn.Task) error

// ifErases leaves out the operations of a rebuild that do not erase, and a node that is up to date.
func ifErases(check checkFunc) checkFunc {
	return func(ctx context.Context, t ncn.Task) error {
		if !t.Outline.Erases || !t.Op.Erases() {
			return nil
		}
		return check(ctx, t)
	}
}

// ifChoosesImage is ifErases, and also judges the image that a node is given for a later boot.
func ifChoosesImage(check checkFunc) checkFunc {
	return func(ctx context.Context, t ncn.Task) error {
		if t.Op != ncn.OpSetBootParameters || t.Spec.Image == nil {
			return ifErases(check)(ctx, t)
		}
		t.Outline.From, _ = machineOf(t).runningImage(ctx) // of an unreachable node, any image counts as new
		return check(ctx, t)
	}
}

// Package platform detects the optional parts of a CSM site, checks the prerequisites of a node's
// outage, and has the steps that these parts need. docs/csm.md names the sources.
package platform

import (
	"context"
	"errors"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/ceph"
	"github.com/ncnkit/lifecycle/ncn/internal/docs"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
	"github.com/ncnkit/lifecycle/ncn/services"
)

// Names of the prerequisites that can be waived.
const (
	CheckDVS            = "dvs"
	CheckISCSITargets   = "iscsi-targets"
	CheckISCSISessions  = "iscsi-sessions"
	CheckHooks          = "hooks"
	CheckImageRole      = "image-role"
	CheckReleaseUpgrade = "release-upgrade"
)

// Facts are the features that add steps to a plan. The journal keeps them as JSON.
type Facts struct {
	DVS            bool `json:"dvs,omitempty"`          // the worker projects file systems by DVS
	ISCSI          bool `json:"iscsi,omitempty"`        // the worker is an iSCSI target
	ISCSIClients   bool `json:"iscsiClients,omitempty"` // the target has sessions, or does not answer
	Prechecks      bool `json:"prechecks,omitempty"`    // the worker has prechecks_for_worker_reboots
	ImageCleanup   bool `json:"imageCleanup,omitempty"` // the storage node has cleanup-live-images.sh
	DocsOnMaster   bool `json:"docsOnMaster,omitempty"` // a master has docs-csm in /root, or the node's backup has
	Cilium         bool `json:"cilium,omitempty"`       // the cluster's network is Cilium's
	IsOutOfService bool `json:"isOut,omitempty"`        // the node is dead or half rebuilt, and serves nobody
}

// Node is a node that goes out of service, at a site with BSS.
type Node struct {
	Machine   machine.Machine // without a BootID, the node is not asked
	Inventory lifecycle.Inventory
	Kube      kube.API
	BSS       bss.API
	CPS       services.Projection // may be nil
	Ceph      ceph.Client
	ImageName NameLookup // nil means that the site has no IMS
	IsWaived  func(check string) bool
	Facts     Facts
	// SavedLabels are those of the Node before an unfinished rebuild.
	SavedLabels map[string]string

	Erases                  bool
	InUpgrade               bool
	MaxConcurrent           int    // how many workers the job takes out at once
	RunningImage, NextImage string // paths of the images; "" means unknown
	HasDocsPackage          bool   // the caller has named one
	RenewsSessions          bool   // the plan has an action for the iSCSI clients
}

// DetectFeatures reads the facts, given Facts.IsOutOfService. A node that is out has no clients,
// and none of its scripts is run before the outage.
func (n Node) DetectFeatures(ctx context.Context) (f Facts, err error) {
	role, answers := n.Machine.Node.Role, n.Machine.BootID != ""
	f.IsOutOfService = n.Facts.IsOutOfService
	if role == lifecycle.Master {
		if n.Erases && !n.HasDocsPackage {
			// checkDocsPackageAvailable reports a failure
			source, _ := n.Machine.FindMasterByFeatures(ctx, n.Inventory, docs.HasDocsRPM)
			f.DocsOnMaster = source != nil
		}
		return f, ctx.Err()
	}
	var own machine.Features
	if answers && (role == lifecycle.Worker || n.Erases) {
		if own, err = n.Machine.Features(ctx); err != nil && !f.IsOutOfService {
			return f, err
		}
	}
	if role == lifecycle.Storage {
		f.ImageCleanup = !f.IsOutOfService && own.Has(machine.ImageCleanup)
		return f, ctx.Err()
	}
	labels, err := n.readLabels(ctx)
	f.ISCSI = labels["iscsi"] == "sbps" || n.SavedLabels["iscsi"] == "sbps" || own.Has(machine.ISCSITarget)
	if f.IsOutOfService {
		return f, err
	}
	f.DVS, f.Prechecks = own.Has(machine.DVS), own.Has(machine.Prechecks)
	f.ISCSIClients = f.ISCSI && (!answers || own.Has(machine.ISCSIClients))
	return f, err
}

func (n Node) readLabels(ctx context.Context) (map[string]string, error) {
	node, err := n.Kube.Node(ctx, n.Machine.Node.Name)
	if errors.Is(err, lifecycle.NotFound) {
		return nil, nil
	}
	return node.Labels, err
}

// UsesCilium reports whether Cilium has replaced Weave (docs-csm, pull 5670).
func UsesCilium(ctx context.Context, api bss.API) (bool, error) {
	global, err := api.Get(ctx, bss.Global)
	cni, _ := bss.GetMetaData(global, "k8s-primary-cni")
	return cni == "cilium", err
}

// CheckNoExclusionLabel refuses a node that the site has excluded with a label of CSM's upgrade
// framework.
func (n Node) CheckNoExclusionLabel(ctx context.Context) error {
	if n.Machine.Node.Role == lifecycle.Storage {
		return nil
	}
	label := "iuf-prevent-reboot"
	if n.Erases {
		label = "iuf-prevent-rollout"
	}
	labels, err := n.readLabels(ctx)
	if labels[label] == "true" {
		return lifecycle.Precondition.Errorf("the node has the label %s=true; skip the node, or remove the label",
			label)
	}
	return err
}

// CheckPrerequisites returns an error that names every missing prerequisite.
func (n Node) CheckPrerequisites(ctx context.Context) (all error) {
	role := n.Machine.Node.Role
	for _, c := range []struct {
		waiver  string
		applies bool
		check   step.Check
	}{
		{CheckDVS, n.Facts.DVS, n.checkDVSCapacity},
		{CheckISCSITargets, n.Facts.ISCSI && !n.Facts.IsOutOfService, n.checkISCSICapacity},
		{CheckISCSISessions, n.Erases && n.Facts.ISCSIClients, n.checkISCSISessionRenewal},
		{CheckHooks, n.Erases && role == lifecycle.Worker, n.checkNoCustomArgoHooks},
		{CheckImageRole, n.Erases && role != lifecycle.Storage, n.checkImageRole},
		{CheckReleaseUpgrade, n.Erases, step.ChainChecks(n.checkNoUpgradeMarker, n.checkClusterPreparedForRelease)},
		{"", n.Erases && role == lifecycle.Master, n.checkNoLegacyEtcdClusters},
		{"", n.Erases && role == lifecycle.Master, n.checkDocsPackageAvailable},
		{"", n.Erases && role == lifecycle.Storage, n.checkMasterHasSpireScript},
		{"", n.Erases && role == lifecycle.Storage, n.checkCephImagesNotLocal},
	} {
		if !c.applies || n.IsWaived(c.waiver) {
			continue
		}
		err := c.check(ctx)
		switch {
		case err == nil:
			continue
		case !errors.Is(err, lifecycle.Precondition):
			return err
		case c.waiver != "":
			err = fmt.Errorf("%w (waiver: %s)", err, c.waiver)
		}
		if all != nil {
			err = fmt.Errorf("%w; also: %w", all, err)
		}
		all = err
	}
	return all
}

package platform

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/services"
)

// minServers is the number of other workers that must serve the root file systems of compute nodes
// (docs-csm: check-dvs-services.yaml of 1.4, and pull 6552).
const minServers = 2

func (n Node) checkDVSCapacity(ctx context.Context) error {
	return n.checkEnoughServingWorkers(ctx, machine.DVS, n.MaxConcurrent)
}

func (n Node) checkISCSICapacity(ctx context.Context) error {
	return n.checkEnoughServingWorkers(ctx, machine.ISCSITarget, n.MaxConcurrent)
}

// checkEnoughServingWorkers refuses unless minServers stay while width workers are out.
func (n Node) checkEnoughServingWorkers(ctx context.Context, feature string, width int) error {
	serving, busy, err := n.countServingWorkers(ctx, feature)
	spare := max(width, 1) - 1
	if err != nil || serving+min(busy, spare) >= minServers+spare {
		return err
	}
	what, advice := "DVS with a running CPS pod", "see lsmod and cray cps deployment list"
	if feature == machine.ISCSITarget {
		what, advice = "an iSCSI target with LUNs", "see systemctl status sbps-marshal and targetcli ls"
	}
	if spare > 0 {
		advice += ", or run fewer nodes at once"
	}
	return lifecycle.Precondition.Errorf("compute nodes need %d other workers that serve %s, and have %d; %s",
		minServers+spare, what, serving, advice)
}

// countServingWorkers counts the other workers that serve, and those that a run has taken out of
// service.
func (n Node) countServingWorkers(ctx context.Context, feature string) (serving, busy int, err error) {
	nodes, err := n.Inventory.Nodes(ctx)
	if err != nil {
		return 0, 0, err
	}
	for _, peer := range nodes {
		if peer.Role != lifecycle.Worker || peer.Name == n.Machine.Node.Name {
			continue
		}
		known, err := n.Kube.Node(ctx, peer.Name)
		if err != nil && !errors.Is(err, lifecycle.NotFound) {
			return 0, 0, err
		}
		if ready, _ := known.Ready(); !ready || kube.CordonedBy(known) != "" {
			busy++
			continue
		}
		features, _ := n.Machine.Peer(peer).Features(ctx) // a worker that does not answer does not count
		serves := features.Has(feature)
		if serves && feature == machine.DVS && n.CPS != nil {
			serves, _, err = services.CheckProjected(ctx, n.CPS,
				services.Projections{Node: peer.Name, WasProjector: true})
			if errors.Is(err, lifecycle.NotFound) { // the site has DVS without CPS
				serves = true
			} else if err != nil {
				return 0, 0, err
			}
		}
		if serves {
			serving++
		}
	}
	return serving, busy, ctx.Err()
}

// checkISCSISessionRenewal refuses to leave iSCSI clients with sessions to a target whose LUNs get
// new numbers.
func (n Node) checkISCSISessionRenewal(context.Context) error {
	if n.RenewsSessions {
		return nil
	}
	return lifecycle.Precondition.Errorf(
		"compute nodes hang after the rebuild of their iSCSI target, unless they log in "+
			"again; add an action named %s in the phase booted, which runs iscsi_post_rollout.sh on them",
		CheckISCSISessions)
}

// checkNoCustomArgoHooks refuses a site that has added steps to CSM's workflow, because only Argo
// can run them.
func (n Node) checkNoCustomArgoHooks(ctx context.Context) error {
	ofCSM := []string{ // docs-csm 1.3 to 1.6, workflows/ncn/hooks
		"check-dvs-services", "cos-prechecks-for-worker-reboots", "ensure-critical-pods-are-running",
		"ensure-csm-rpms-installed", "ensure-etcd-pods-are-healthy", "ensure-pg-pods-are-healthy", "force-time-sync",
		"install-csi", "move-critical-singleton-pods", "update-bss-no-wipe", "update-node-label",
		"wait-for-cfs-after-rebuild",
	}
	hooks, err := n.listOptionalKubeObjects(ctx, kube.ObjectQuery{
		Group: "cray-nls.hpe.com", Version: "v1", Resource: "hooks", Namespace: "argo",
	})
	var foreign []string
	for _, hook := range hooks {
		isSelected := slices.ContainsFunc([]string{"before-all", "before-each", "after-each", "after-all"},
			func(label string) bool { return hook.Labels[label] == "true" })
		if isSelected && !slices.Contains(ofCSM, hook.Name) {
			foreign = append(foreign, hook.Name)
		}
	}
	if len(foreign) > 0 {
		return lifecycle.Precondition.Errorf("the Hook objects %s in the namespace argo would not run; "+
			"make them actions, and waive this check", strings.Join(foreign, ", "))
	}
	return err
}

// listOptionalKubeObjects returns no objects for a resource that the cluster does not have.
func (n Node) listOptionalKubeObjects(ctx context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	list, err := n.Kube.Objects(ctx, q)
	if errors.Is(err, lifecycle.NotFound) {
		return nil, nil
	}
	return list, err
}

// BeforeOutageSteps returns the steps for a node that still serves.
func (n Node) BeforeOutageSteps() (steps []lifecycle.Step) {
	name := n.Machine.Node.Name
	if n.Facts.Prechecks {
		steps = append(steps, lifecycle.Step{
			ID: "worker-prechecks", Effect: lifecycle.Idempotent, Timeout: n.Machine.Timeouts.ForServices(),
			Summary: "run prechecks_for_worker_reboots on " + name,
			Help:    "Repair what the script names. It belongs to the product USS or COS.",
			Do:      func(ctx context.Context) error { return n.Machine.RunScript(ctx, "ncn.worker-prechecks") },
		})
	}
	if n.Facts.ImageCleanup {
		steps = append(steps, lifecycle.Step{
			ID: "image-cleanup", Effect: lifecycle.Idempotent,
			Summary:      "remove unused images from the boot partition of " + name,
			Help:         "Run /srv/cray/scripts/metal/cleanup-live-images.sh on the node.",
			Precondition: n.Machine.CheckSameBoot,
			Do:           func(ctx context.Context) error { return n.Machine.RunScript(ctx, "ncn.image-cleanup") },
		})
	}
	return steps
}

// WaitForServingWorkersSteps returns the wait for other servers. The node is cordoned by then, so
// that two runs cannot count on each other's nodes.
func (n Node) WaitForServingWorkersSteps() []lifecycle.Step {
	var features []string
	if n.Facts.DVS && !n.IsWaived(CheckDVS) {
		features = append(features, machine.DVS)
	}
	if n.Facts.ISCSI && !n.Facts.IsOutOfService && !n.IsWaived(CheckISCSITargets) {
		features = append(features, machine.ISCSITarget)
	}
	if len(features) == 0 {
		return nil
	}
	return []lifecycle.Step{n.waitStep("other-servers", "two other workers to serve the compute nodes",
		n.Machine.Timeouts.ForCapacity(), func(ctx context.Context) (bool, string, error) {
			for _, feature := range features {
				if err := n.checkEnoughServingWorkers(ctx, feature, 1); errors.Is(err, lifecycle.Precondition) {
					return false, err.Error(), lifecycle.SafePoint(ctx)
				} else if err != nil {
					return false, "", err
				}
			}
			return true, "", nil
		})}
}

// WaitForISCSITargetSteps returns the steps for a node that CFS has configured.
func (n Node) WaitForISCSITargetSteps() []lifecycle.Step {
	if !n.Facts.ISCSI || n.IsWaived(CheckISCSITargets) {
		return nil
	}
	return []lifecycle.Step{n.waitStep("iscsi-target", n.Machine.Node.Name+" to serve its LUNs",
		n.Machine.Timeouts.ForServices(), func(ctx context.Context) (bool, string, error) {
			features, err := n.Machine.Features(ctx)
			return features.Has(machine.ISCSITarget), "sbps-marshal does not run, or has made no LUN", err
		})}
}

func (n Node) waitStep(
	id, what string, timeout time.Duration, cond func(context.Context) (bool, string, error),
) lifecycle.Step {
	return lifecycle.Step{
		ID: id, Effect: lifecycle.Read, Timeout: timeout + time.Minute, Summary: "wait for " + what,
		Help: "Check the service that the reason names on the workers.",
		Do: func(ctx context.Context) error {
			return lifecycle.Wait(ctx, what, 2*n.Machine.PollInterval(), timeout, cond)
		},
	}
}

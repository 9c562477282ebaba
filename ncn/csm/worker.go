package csm

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// minServers is the number of other workers that must keep serving the compute nodes' root file
// systems (docs-csm: check-dvs-services.yaml in 1.4, and pull 6552).
const minServers = 2

// The names of the server capacity checks.
const (
	waiveDVS          = "dvs"
	waiveISCSITargets = "iscsi-targets"
)

// readLabels returns the Node's labels, including those that will be restored after its
// installation.
func readLabels(ctx context.Context, t ncn.Task) (map[string]string, error) {
	node, err := t.Host.Site().Kube.Node(ctx, t.Node.Name)
	if errors.Is(err, lifecycle.NotFound) {
		err = nil
	}
	labels := map[string]string{}
	maps.Copy(labels, t.Outline.Labels)
	maps.Copy(labels, node.Labels)
	return labels, err
}

// exclusion blocks a node that the site has excluded with a label from CSM's upgrade framework
// (IUF). It is an action without steps rather than a check, because a check would block the whole
// upgrade even if the node were skipped.
type exclusion struct{ work }

func (exclusion) Plan(ctx context.Context, t ncn.Task) (json.RawMessage, error) {
	if t.Op == ncn.OpPreRebuild {
		return nil, ncn.NotNeeded
	}

	label := "iuf-prevent-reboot"
	if t.Outline.Erases {
		label = "iuf-prevent-rollout"
	}
	node, err := t.Host.Site().Kube.Node(ctx, t.Node.Name)
	switch {
	case node.Labels[label] == "true":
		return nil, lifecycle.Precondition.Errorf("the node has the label %s=true; skip the node, or remove the label",
			label)
	case err == nil || errors.Is(err, lifecycle.NotFound):
		return nil, ncn.NotNeeded
	}
	return nil, err
}

// isISCSITarget reports whether the worker has the target role and the site uses iSCSI.
func isISCSITarget(ctx context.Context, t ncn.Task) (bool, error) {
	hasRole, err := hasISCSIRole(ctx, t)
	if err != nil {
		return false, err
	}
	if !hasRole {
		return false, nil
	}

	targets, err := readTargets(ctx, machineOf(t))
	if err != nil {
		return false, err
	}
	isUnused, err := isISCSIUnused(ctx, machineOf(t), targets)
	if err != nil {
		return false, err
	}
	return !isUnused, nil
}

// hasISCSIRole reports whether the worker is a target, or is meant to be one.
func hasISCSIRole(ctx context.Context, t ncn.Task) (bool, error) {
	labels, err := readLabels(ctx, t)
	if err != nil {
		return false, err
	}
	if labels["iscsi"] == "sbps" {
		return true, nil
	}
	return isInServiceWith(featureISCSITarget)(ctx, t)
}

func (p *plugin) checkDVSCapacity(ctx context.Context, t ncn.Task) error {
	servesDVS, err := isInServiceWith(featureDVS)(ctx, t)
	if err != nil {
		return err
	}
	if !servesDVS {
		return nil
	}
	return p.checkEnoughServers(ctx, t, featureDVS)
}

func (p *plugin) checkISCSICapacity(ctx context.Context, t ncn.Task) error {
	isTarget, err := isISCSITarget(ctx, t)
	if err != nil {
		return err
	}
	if !isTarget || !t.Outline.InService {
		return nil
	}
	return p.checkEnoughServers(ctx, t, featureISCSITarget)
}

// checkEnoughServers fails unless minServers workers keep serving even when the job has its maximum
// number of workers out of service.
func (p *plugin) checkEnoughServers(ctx context.Context, t ncn.Task, feature string) error {
	peers, err := machineOf(t).listPeers(ctx, lifecycle.Worker)
	if err != nil {
		return err
	}
	headroom := t.Outline.MaxConcurrent - 1
	// The node is cordoned by now, so two concurrent runs cannot each count on the other's node.
	if t.Before == ncn.Shutdown {
		headroom = 0
	}

	serving, busy := 0, 0
	for _, peer := range peers {
		known, err := peer.site.Kube.Node(ctx, peer.Name)
		if err != nil && !errors.Is(err, lifecycle.NotFound) {
			return err
		}
		if isReady, _ := known.Ready(); !isReady || kube.CordonedBy(known) != "" {
			busy++
		} else if serves, err := p.servesComputeNodes(ctx, peer, feature); err != nil {
			return err
		} else if serves {
			serving++
		}
		// Workers that are already out of service count toward the job's own concurrency.
		if serving+min(busy, headroom) >= minServers+headroom {
			return nil
		}
	}

	what := "DVS with a running CPS pod"
	advice := "see lsmod and cray cps deployment list"
	if feature == featureISCSITarget {
		what = "an enabled iSCSI target with LUNs"
		advice = "see systemctl status sbps-marshal and targetcli ls"
	}
	if headroom > 0 {
		advice += ", or run fewer nodes at once"
	}
	return lifecycle.Precondition.Errorf("too few other workers serve %s: compute nodes need %d, but have %d; %s",
		what, minServers+headroom, serving, advice)
}

func (p *plugin) servesComputeNodes(ctx context.Context, worker machine, feature string) (bool, error) {
	has, _ := worker.hasFeature(ctx, feature) // an unreachable worker does not count
	if !has || feature != featureDVS || p.CPS == nil {
		return has, ctx.Err()
	}

	pods, err := p.listProjectors(ctx, worker.Name)
	if errors.Is(err, lifecycle.NotFound) { // the site has DVS without CPS
		return true, nil
	}
	isRunning, _ := areProjectorsRunning(pods, worker.Name)
	return isRunning, err
}

// waitForISCSITarget waits until the worker is serving its LUNs. CFS reports the worker as
// configured without waiting for them.
func waitForISCSITarget(t ncn.Task) []lifecycle.Step {
	if isWaived(t, waiveISCSITargets) {
		return nil
	}
	m := machineOf(t)
	const advice = "see targetcli ls (" + waiveISCSITargets + " can be waived)"
	w := wait{what: m.Name + " to serve its LUNs", advice: advice, timeout: servicesTimeout(m.site)}
	return w.step(m.site,
		lifecycle.Step{
			Summary: "wait for " + m.Name + " to serve its LUNs",
			Help:    "Check sbps-marshal on the worker, then continue the job.",
		},
		func(ctx context.Context) (bool, string, error) {
			serves, err := m.hasFeature(ctx, featureISCSITarget)
			return serves, "sbps-marshal is not running, has created no LUN, or the target is disabled", err
		})
}

func runWorkerPrechecks(t ncn.Task) []lifecycle.Step {
	m := machineOf(t)
	return []lifecycle.Step{{
		Effect: lifecycle.Idempotent, Timeout: max(servicesTimeout(m.site), settleTimeout),
		Summary: "run prechecks_for_worker_reboots on " + m.Name,
		Help:    "Repair what the script names. It belongs to the product USS or COS.",
		Do:      func(ctx context.Context) error { return m.runScript(ctx, "csm.worker-prechecks") },
	}}
}

// checkNoCustomArgoHooks returns an error if the site has added steps to CSM's workflow, because
// only Argo can run them.
func checkNoCustomArgoHooks(ctx context.Context, t ncn.Task) error {
	builtInHooks := []string{ // docs-csm 1.3 to 1.6, workflows/ncn/hooks
		"check-dvs-services", "cos-prechecks-for-worker-reboots", "ensure-critical-pods-are-running",
		"ensure-csm-rpms-installed", "ensure-etcd-pods-are-healthy", "ensure-pg-pods-are-healthy", "force-time-sync",
		"install-csi", "move-critical-singleton-pods", "update-bss-no-wipe", "update-node-label",
		"wait-for-cfs-after-rebuild",
	}
	hooks, err := listOptionalKubeObjects(ctx, t, kube.ObjectQuery{
		Group: "cray-nls.hpe.com", Version: "v1", Resource: "hooks", Namespace: "argo",
	})

	var foreign []string
	for _, hook := range hooks {
		isSelected := slices.ContainsFunc([]string{"before-all", "before-each", "after-each", "after-all"},
			func(label string) bool { return hook.Labels[label] == "true" })
		if isSelected && !slices.Contains(builtInHooks, hook.Name) {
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
func listOptionalKubeObjects(ctx context.Context, t ncn.Task, q kube.ObjectQuery) ([]kube.Object, error) {
	list, err := t.Host.Site().Kube.Objects(ctx, q)
	if errors.Is(err, lifecycle.NotFound) {
		return nil, nil
	}
	return list, err
}

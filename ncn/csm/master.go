package csm

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// firstMasterKey is the key in Global that names the first master, from which new nodes copy the
// join command. Reinstalling the first master creates a new cluster.
const firstMasterKey = "first-master-hostname"

func (p *plugin) readFirstMaster(ctx context.Context) (string, error) {
	value, err := p.readGlobalData(ctx, firstMasterKey)
	name, _ := value.(string)
	return name, err
}

// checkNotFirstMaster returns an error unless BSS names another node as the first master.
func (p *plugin) checkNotFirstMaster(ctx context.Context, node lifecycle.Node) error {
	switch first, err := p.readFirstMaster(ctx); {
	case err != nil:
		return err
	case first == "":
		return lifecycle.Precondition.Errorf(
			"BSS does not name the first master: set %s in the meta-data of Global", firstMasterKey)
	case first == node.Name:
		refusal := lifecycle.Precondition.Errorf("the node is the first master and would create a new cluster at its " +
			"boot; promote another master first, with pre-rebuild")
		return lifecycle.WrapOption(refusal, "OpPreRebuild")
	}
	return nil
}

func (p *plugin) isOtherMasterFirst(ctx context.Context, node lifecycle.Node) (bool, error) {
	first, err := p.readFirstMaster(ctx)
	if err != nil {
		return false, err
	}
	return first != "" && first != node.Name, nil
}

// mayNeedPromotion reports whether the plan needs the promotion step. A rebuild always includes it,
// because the node may become the first master while the run is waiting for its lock.
func (p *plugin) mayNeedPromotion(ctx context.Context, t ncn.Task) (bool, error) {
	if t.Op != ncn.OpPreRebuild {
		return t.Op.Rebuilds() && t.Outline.Erases, nil
	}
	isOther, err := p.isOtherMasterFirst(ctx, t.Node)
	return !isOther, err
}

func (p *plugin) promoteOtherMaster(t ncn.Task) []lifecycle.Step {
	return []lifecycle.Step{{
		Effect: lifecycle.Idempotent, Timeout: settleTimeout,
		Summary: "if " + t.Node.Name + " is the first master, promote another master",
		Help:    "Repair one of the other masters.",
		Done:    func(ctx context.Context) (bool, error) { return p.isOtherMasterFirst(ctx, t.Node) },
		Do:      func(ctx context.Context) error { return p.promoteFirstCandidate(ctx, t) },
	}}
}

// promoteFirstCandidate tries to promote each of the other masters in turn, until one succeeds.
func (p *plugin) promoteFirstCandidate(ctx context.Context, t ncn.Task) error {
	candidates, err := machineOf(t).listPeers(ctx, lifecycle.Master)
	if err != nil {
		return err
	}

	var refusals []string
	for _, master := range candidates {
		err := p.checkAndPromote(ctx, t, master)
		if err == nil {
			return p.setGlobalData(ctx, map[string]any{firstMasterKey: master.Name})
		}
		if ctx.Err() != nil {
			return err
		}
		refusals = append(refusals, err.Error())
	}
	return lifecycle.Precondition.Errorf("no other master could be promoted; repair one of them first: %s",
		strings.Join(refusals, "; "))
}

func (p *plugin) checkAndPromote(ctx context.Context, t ncn.Task, master machine) error {
	if err := p.checkPromotionCandidate(ctx, master); err != nil {
		return err
	}
	lifecycle.NotifyWaiting(ctx, "the promotion of "+master.Name, "it is becoming the first master")
	return promote(ctx, t, master)
}

// promote sets a master up to act as the first master. CSM's script always exits with status 0, so
// promote.sh checks the files that the script writes.
func promote(ctx context.Context, t ncn.Task, master machine) error {
	if err := ensureDocsInstalled(ctx, t, master); err != nil {
		return err
	}
	return master.runScript(ctx, "csm.promote")
}

// checkPromotionCandidate returns an error if the master is out of service or armed.
func (p *plugin) checkPromotionCandidate(ctx context.Context, master machine) error {
	entry, err := p.BSS.Get(ctx, master.XName)
	if err != nil {
		return err
	}
	if next := parseBootSettings(entry.Params); next.Armed || next.ResetsSystem {
		return lifecycle.Precondition.Errorf("the master %s would be reinstalled at its next boot", master.Name)
	}
	// The error can be ignored here, because the health checks below report it.
	if known, _ := master.site.Kube.Node(ctx, master.Name); known.Unschedulable {
		return lifecycle.Precondition.Errorf("the master %s is cordoned", master.Name)
	}

	builtIn := *master.site
	builtIn.Checks = nil // the site's own checks may be waiting for this very rebuild
	builtIn.Platform.Tests = nil
	const reason = "the first master needs only its control plane"
	host := builtIn.Host(master.Name)
	return ncn.CheckHealthy(ctx, host, ncn.Waive("daemonsets", reason), ncn.Waive("static-pods", reason))
}

// readEtcdPeers implements [ncn.Platform].EtcdPeers. A booting master expects exactly these
// members.
func (p *plugin) readEtcdPeers(ctx context.Context, masters []lifecycle.Node) (map[string]string, error) {
	value, err := p.readGlobalData(ctx, "host_records")
	if err != nil {
		return nil, err
	}

	records, _ := value.([]any)
	peers := map[string]string{}
	for _, n := range masters {
		i := slices.IndexFunc(records, func(r any) bool {
			record, _ := r.(map[string]any)
			aliases, _ := record["aliases"].([]any)
			return slices.Contains(aliases, any(n.Name+".nmn"))
		})
		if i < 0 {
			return nil, lifecycle.Precondition.Errorf(
				"BSS has no address for %s.nmn: add it to host_records in the meta-data of Global", n.Name)
		}
		peers[n.Name] = fmt.Sprintf("https://%v:2380", records[i].(map[string]any)["ip"])
	}
	return peers, nil
}

// reloadSiteNetwork brings up ncn-m001's link to the site network with the restored configuration.
func reloadSiteNetwork(t ncn.Task) []lifecycle.Step {
	if t.Node.Name != m001 || !t.Outline.Restores {
		return nil
	}
	return []lifecycle.Step{{
		Effect: lifecycle.Idempotent, Summary: "reconfigure lan0 of " + m001 + " (wicked ifreload)",
		Help: "Run wicked ifreload lan0 on the node.",
		Do:   func(ctx context.Context) error { return machineOf(t).runScript(ctx, "csm.reload-network", "lan0") },
	}}
}

// restartAPIServer restarts a master's API server if it cannot read secrets, because it loads the
// encryption keys only at startup (docs-csm, troubleshooting/kubernetes, "kube-apiserver Failing").
// The Restore operation skips a master that has no keys.
func restartAPIServer(t ncn.Task) []lifecycle.Step {
	m := machineOf(t)
	return []lifecycle.Step{{
		ID: "api-server", Effect: lifecycle.Idempotent, Timeout: settleTimeout,
		Summary: "restart the API server on " + m.Name + " if it cannot read Secrets",
		Help:    "Compare /" + encryptionDir + " with that of another master.",
		Done: func(ctx context.Context) (bool, error) {
			if t.Op == ncn.OpRestore {
				hasKeys, err := m.has(ctx, encryptionKeys)
				if err != nil {
					return false, err
				}
				if !hasKeys {
					return true, nil
				}
			}
			return m.has(ctx, secrets)
		},
		Precondition: t.CheckIdentity,
		Do: func(ctx context.Context) error {
			if err := m.runScript(ctx, "csm.api-restart"); err != nil {
				return err
			}

			advice := "its API server cannot read secrets: run the restore operation for /" + encryptionDir +
				" or copy it from another master, then run the operation post-rebuild-kube"
			return m.waitFor(ctx, secrets, advice)
		},
	}}
}

// addIstioAudience makes a rebuilt master's API server accept Istio's tokens. Images for CSM 1.3
// and later accept them already.
func addIstioAudience(t ncn.Task) []lifecycle.Step {
	if !followsInstallation(t) {
		return nil
	}
	return []lifecycle.Step{{
		Effect: lifecycle.Idempotent, Summary: "configure the API server on " + t.Node.Name + " to accept Istio tokens",
		Help:         "Check the kube-apiserver manifest on the node, then run the operation post-rebuild-kube.",
		Precondition: afterBoot(t.CheckIdentity),
		Do:           func(ctx context.Context) error { return machineOf(t).runScript(ctx, "csm.api-audiences") },
	}}
}

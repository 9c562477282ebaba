package computemodel

import (
	"context"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
)

// Slurm returns the client that fakes.Cluster.Slurm describes.
func (c *Cluster) Slurm() crus.WLM { return slurmClient{c} }

type slurmClient struct{ cluster *Cluster }

// forEachNode applies effect to the nodes in one call to slurmctld. The effect returns the text of
// Slurm's error, or "".
func (c slurmClient) forEachNode(
	ctx context.Context, op string, xnames []string, effect func(*computeNode) string,
) error {
	call := simenv.Call{Op: op, Writes: op == OpSlurmUpdate}
	if call.Writes {
		call.Detail = strings.Join(xnames, ",")
	}

	return c.cluster.env.RunCall(ctx, call, func(*simenv.Call) error {
		if c.cluster.env.Now().Before(c.cluster.slurmDownUntil) {
			return lifecycle.Unavailable.Errorf("Unable to contact slurm controller (connect failure)")
		}
		if call.Writes && c.cluster.slurmConfig.IsUnprivileged {
			return deniedError()
		}

		var err error
		for _, xname := range xnames {
			n := c.cluster.byXName[xname]
			if n == nil && op == OpSlurmUpdate {
				err = c.cluster.unknownNodeError(xname)
				continue
			}
			if n == nil {
				n = &computeNode{xname: xname}
			}
			if failure := effect(n); failure != "" {
				err = lifecycle.Wrap(lifecycle.Internal.Errorf("%s", failure), xname)
			}
		}
		return err
	})
}

// PartitionNodes implements [crus.WLM]. All nodes are in the partition batch.
func (c slurmClient) PartitionNodes(ctx context.Context, name string) ([]string, error) {
	if err := c.forEachNode(ctx, OpSlurmRead, nil, nil); err != nil {
		return nil, err
	}
	if name != "batch" {
		return nil, lifecycle.NotFound.Errorf("no node is in the partition %q", name)
	}
	return c.cluster.Admin().Nodes(), nil
}

// NodeStates implements [crus.WLM].
func (c slurmClient) NodeStates(ctx context.Context, xnames []string) ([]crus.Node, error) {
	nodes := make([]crus.Node, 0, len(xnames))
	err := c.forEachNode(ctx, OpSlurmRead, xnames, func(n *computeNode) string {
		s := &n.slurm
		node := crus.Node{Name: n.xname}
		if n.name != "" {
			node = crus.Node{
				Name:       n.xname,
				State:      s.formatState(),
				Busy:       s.job != "",
				Idle:       s.job == "" && !s.unknown && !s.rebootIssued,
				Responding: !s.unknown && !s.notResponding && !s.rebootIssued && s.power == "",
				Down:       s.down,
				Drained:    s.drained != "",
				Booted:     s.booted,
				Rebooting:  s.rebootIssued,
				Asleep:     s.power == poweredDown,
				Invalid:    s.invalid,
			}
		}

		if s.isCompleting() {
			node.CompletingJobs = s.job
		}
		if reason, stamp, ok := strings.Cut(s.reason, " [root@"); ok {
			node.Reason = reason
			node.ReasonTime, _ = time.Parse(bosTimeFormat+"]", stamp)
		}

		nodes = append(nodes, node)
		return ""
	})
	return nodes, err
}

// Drain implements [crus.WLM].
func (c slurmClient) Drain(ctx context.Context, xnames []string, reason string) error {
	return c.forEachNode(ctx, OpSlurmUpdate, xnames, func(n *computeNode) string {
		return n.applyScontrolUpdate("DRAIN", reason)
	})
}

// Resume implements [crus.WLM].
func (c slurmClient) Resume(ctx context.Context, xnames []string) error {
	return c.forEachNode(ctx, OpSlurmUpdate, xnames, func(n *computeNode) string {
		if n.slurm.drained == "" && !n.slurm.down {
			return ""
		}
		return n.applyScontrolUpdate("RESUME", "")
	})
}

// Undrain implements [crus.WLM].
func (c slurmClient) Undrain(ctx context.Context, xnames []string) error {
	return c.forEachNode(ctx, OpSlurmUpdate, xnames, func(n *computeNode) string {
		return n.applyScontrolUpdate("UNDRAIN", "")
	})
}

// Fail implements [crus.WLM].
func (c slurmClient) Fail(ctx context.Context, xnames []string, reason string) error {
	return c.forEachNode(ctx, OpSlurmUpdate, xnames, func(n *computeNode) string {
		return n.applyScontrolUpdate("FAIL", reason)
	})
}

// Settings implements [crus.WLM].
func (c slurmClient) Settings(ctx context.Context) (s crus.WLMSettings, err error) {
	err = c.forEachNode(ctx, OpSlurmRead, nil, nil)
	c.cluster.Admin().withLockedCluster(func(cluster *Cluster) {
		cfg := cluster.slurmConfig
		s = crus.WLMSettings{
			MayChangeNodes: !cfg.IsUnprivileged,
			CanReboot:      cfg.HasRebootProgram,
			RebootTimeout:  cluster.resumeTimeout(),
		}
	})
	return s, err
}

// Wake implements [crus.WLM].
func (c slurmClient) Wake(ctx context.Context, xnames []string) error {
	return c.forEachNode(ctx, OpSlurmUpdate, xnames, func(n *computeNode) string {
		return n.applyScontrolUpdate("POWER_UP", "")
	})
}

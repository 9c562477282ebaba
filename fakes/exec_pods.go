package fakes

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/podrun"
)

// ExecThroughPods returns a runner that stands in for package podrun. The first call adds that
// package's DaemonSet. Commands, handlers and injected faults work as with [Cluster.Exec]. Such a
// site can have neither BMCs nor an installer: see the example.
//
// A command is Unavailable while the API server, the node, its kubelet or its pod is down. The
// error has [lifecycle.ErrRelayFailed] unless Kubernetes reports that the node is not ready, which
// takes 40 s. Unlike podrun, the runner does not repeat a failed attempt.
//
// To break the path from the API server to a kubelet, fail [Exec] with Unavailable. Denied and
// Unauthenticated stand for the API server's refusal, which the runner reports as Internal.
func (c *Cluster) ExecThroughPods() lifecycle.Runner {
	c.addShellPods.Do(func() {
		c.Kubernetes().AddWorkload(memkube.Workload{
			Kind: "DaemonSet", Namespace: podrun.Namespace, Name: podrun.Namespace, ToleratesAllTaints: true,
			Labels:     map[string]string{"app.kubernetes.io/name": podrun.Namespace},
			Containers: []kube.Container{{Name: "shell", Image: podrun.DefaultImage}},
		})
	})
	return podRunner{c}
}

type podRunner struct{ cluster *Cluster }

// JumpHostBootIDs implements [lifecycle.Runner].
func (podRunner) JumpHostBootIDs(context.Context) []string { return []string{lifecycle.ThroughKubelet} }

// SetHostKeys implements [lifecycle.Runner].
func (podRunner) SetHostKeys(_ context.Context, node lifecycle.Node, _ []string) error {
	return newNoHostKeysError(node)
}

func newNoHostKeysError(node lifecycle.Node) error {
	return lifecycle.Wrap(lifecycle.Invalid.Errorf("commands run through pods, which have no host keys"), node.Name)
}

// Run implements [lifecycle.Runner].
func (r podRunner) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	if len(cmd.HostKeys) > 0 {
		return lifecycle.Result{}, newNoHostKeysError(node)
	}
	return commandRunner{cluster: r.cluster, throughPods: true}.Run(ctx, node, cmd)
}

// checkShellPodIsReachable is called with the lock held.
func (c *Cluster) checkShellPodIsReachable(node string) error {
	if !c.kube.IsAPIServerUp() {
		return lifecycle.Unavailable.Errorf("the API server is unreachable")
	}
	pods := c.kube.ActivePods(node)
	i := slices.IndexFunc(
		pods,
		func(p *kube.Pod) bool { return p.Namespace == podrun.Namespace && p.Deleting.IsZero() },
	)
	if i < 0 {
		return lifecycle.Unavailable.Errorf("it has no pod of the DaemonSet %s/%[1]s", podrun.Namespace)
	}
	if err := c.kube.CheckExec(pods[i]); err != nil {
		return lifecycle.Unavailable.Errorf("exec in %s: %w", pods[i].Ref(), err)
	}
	return nil
}

// toPodRunnerError returns what podrun reports for the result of a call. It must not look at the
// machine, because podrun cannot tell a dead node from a broken path to its kubelet.
func (c *Cluster) toPodRunnerError(node string, err error) error {
	switch kind := lifecycle.KindOf(err); {
	case kind == lifecycle.Denied, kind == lifecycle.Unauthenticated:
		err = lifecycle.Internal.Errorf("the API server refuses to run commands: %s", lifecycle.CauseText(err))
	case kind == lifecycle.Unavailable && c.isReportedNotReady(node):
		err = kind.Errorf("the node is not ready, and is unreachable: %s", lifecycle.CauseText(err))
	case kind == lifecycle.Unavailable:
		err = kind.Errorf("cannot run commands, although the node may be up: %s%.0w",
			lifecycle.CauseText(err), lifecycle.ErrRelayFailed)
	case kind == lifecycle.Canceled, kind == lifecycle.Timeout, kind == lifecycle.Unknown:
		return kind.Errorf("%w%.0w", err, lifecycle.ErrRelayFailed)
	default:
		return err
	}
	return lifecycle.Wrap(err, node)
}

// isReportedNotReady reports whether the API server responds, and has no ready Node of that name.
func (c *Cluster) isReportedNotReady(node string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()
	return c.kube.IsAPIServerUp() && !c.kube.IsNodeReady(node)
}

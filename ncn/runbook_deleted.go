package ncn

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// This file ends the waits for a node that somebody else, such as an autoscaler, has removed.

// deletionPollInterval is how often a long wait looks for the Node. It gives up at the second miss
// in a row, so that a machine that is only rebooting has time to respond.
const deletionPollInterval = 2 * time.Minute

// endWaitsOnDeletion watches the steps that wait for the machine. Of the site's actions, it watches
// only scripts on the node itself, because others may keep the machine silent on purpose.
func (r *runbook) endWaitsOnDeletion() {
	for i, s := range r.steps {
		waits := s.Effect == lifecycle.Read ||
			slices.Contains([]string{stepid.Reboot, stepid.BootScript, stepid.HostKey, stepid.Rejoin}, s.ID)
		if waits && !strings.HasPrefix(s.ID, stepid.ActionPrefix) {
			r.watchForDeletion(&r.steps[i])
		}
	}
}

// watchForDeletion makes the waits of a step time out early once the node is deleted.
func (p *procedure) watchForDeletion(s *lifecycle.Step) {
	watch := &deletionWatch{procedure: p}
	if do := s.Do; do != nil {
		s.Do = func(ctx context.Context) error { return do(watch.attachTo(ctx)) }
	}
	if done := s.Done; done != nil {
		s.Done = func(ctx context.Context) (bool, error) {
			isDone, err := done(watch.attachTo(ctx))
			if lifecycle.KindOf(err).Temporary() && watch.poll(ctx) { // the engine would keep asking
				return false, lifecycle.Precondition.Errorf("%w; %s", errNodeDeleted, deletedNodeAdvice)
			}
			return isDone, err
		}
	}
}

type deletionWatch struct {
	*procedure
	mu       sync.Mutex
	polledAt time.Time
	misses   int
}

func (w *deletionWatch) attachTo(ctx context.Context) context.Context {
	return context.WithValue(ctx, runenv.InterruptKey{}, func() error {
		if w.poll(ctx) {
			return lifecycle.Timeout.Errorf("%w; %s", errNodeDeleted, deletedNodeAdvice)
		}
		return runenv.CheckInterrupt(ctx)
	})
}

// poll reports whether to give up. An installation is not watched until it has booted: the run
// itself deletes the Node, and the machine is silent for a long time.
func (w *deletionWatch) poll(ctx context.Context) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.polledAt = cmp.Or(w.polledAt, time.Now())
	if f := w.facts; f.Kube.UID != "" && time.Since(w.polledAt) >= deletionPollInterval {
		w.polledAt = time.Now()
		w.misses++
		isInstalling := f.installsSystem(w.spec.Op) && !f.UpToDate && !step.Succeeded(ctx, stepid.Boot)
		if isInstalling || !w.site.isDeleted(ctx, f.Node) {
			w.misses = 0
		}
	}
	return w.misses >= 2
}

// isDeleted reports whether the Node of a master or worker is deleted, and its machine does not
// respond. Karpenter's finalizer keeps a deleted Node for a while.
func (s *boundSite) isDeleted(ctx context.Context, node lifecycle.Node) bool {
	known, err := s.readNodeWithTimeout(ctx, node.Name)
	hasNoNode := errors.Is(err, lifecycle.NotFound) || !known.Deleting.IsZero()
	if !hasNoNode || s.Exec == nil {
		return false
	}
	err = s.tryLogin(ctx, node)
	return lifecycle.KindOf(err).Temporary() && !step.IsRunnerFailure(err)
}

// isLockOfDeletedNode is isDeleted for the node of a lock. An unfinished rebuild may have deleted
// the Node itself. A [kube.Inventory] forgets a node together with its Node.
func (s *boundSite) isLockOfDeletedNode(ctx context.Context, lock disruption.Lock) bool {
	if !lock.Role.InKubernetes() || lock.Rebuilds || s.Kube == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, deletionPollInterval)
	defer cancel()

	node, err := s.findNode(ctx, lock.Node)
	if errors.Is(err, lifecycle.NotFound) {
		_, err = s.Kube.Node(ctx, lock.Node)
		return errors.Is(err, lifecycle.NotFound)
	}
	return err == nil && s.isDeleted(ctx, node)
}

func (s *boundSite) tryLogin(ctx context.Context, node lifecycle.Node) error {
	return callWithTimeout(ctx, func(ctx context.Context) error {
		_, err := s.newMachine(node).Ping(ctx)
		return err
	})
}

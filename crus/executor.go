package crus

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus/internal/slots"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// sessionExecutor holds the state shared by a session's node runs within one process.
type sessionExecutor struct {
	Session
	scheduler *scheduler
	batcher   *batcher
	starts    slots.Pool           // limits concurrent calls to Boot.Start
	excluded  map[string]Exception // the nodes that the selection skipped or deferred
	requestID string               // for Boot; unique per owner, so that a retried node is rebooted again
	firstBoot atomic.Int64         // duration of the first boot that this owner has seen

	starting sync.Map // by node: the context of the step that is waiting for Boot.Start
}

// pollInterval returns Session.PollInterval or its default. Polling delays each node by about one
// interval: half when its jobs end, and half when it has booted.
func (e *sessionExecutor) pollInterval() time.Duration {
	boot := time.Duration(e.firstBoot.Load())
	if e.PollInterval > 0 || boot == 0 {
		return cmp.Or(e.PollInterval, rollout.DefaultPollInterval)
	}
	return min(max(minPollInterval, (boot/pollsPerBoot).Truncate(time.Second)), rollout.DefaultPollInterval)
}

// linger returns how long a service call waits for other nodes to join its batch.
func (e *sessionExecutor) linger() time.Duration { return min(e.pollInterval()/10, maxLinger) }

func (s Session) newExecutor(selection Selection) *sessionExecutor {
	s.DrainTimeout = cmp.Or(s.DrainTimeout, defaultDrainTimeout)
	s.BootTimeout = cmp.Or(s.BootTimeout, defaultBootTimeout)
	s.ReadyTimeout = cmp.Or(s.ReadyTimeout, defaultReadyTimeout)
	s.HealthGrace = cmp.Or(s.HealthGrace, defaultHealthGrace)
	s.SettleTime = cmp.Or(s.SettleTime, defaultSettle)

	executor := &sessionExecutor{
		Session: s, scheduler: newScheduler(s, selection), excluded: map[string]Exception{},
		requestID: "crus-" + strings.ToLower(rand.Text()[:12]),
	}
	executor.batcher = newBatcher(executor.linger)
	if s.Boot != nil {
		executor.starts = s.Boot.Traits().StartLimiter.pool
	}
	for _, e := range selection.Exceptions {
		if e.Excluded {
			executor.excluded[e.Node] = e
		}
	}
	return executor
}

func (s Session) buildRollout(selection Selection) *rollout.Rollout {
	executor := s.newExecutor(selection)
	policy := rollout.Policy{MaxConcurrent: s.UpgradeStepSize, Windows: s.Windows}
	policy.Budget.Total.Count = s.maxFailed() - 1
	if s.Order == OrderAsFree {
		policy.MaxConcurrent += len(selection.Nodes) // the scheduler enforces the limits
	}

	return &rollout.Rollout{
		Hosts: selection.Hosts(), Policy: policy, PollInterval: s.PollInterval,
		Admit: executor.scheduler.admitNodes, Conclude: executor.concludeNode,
		Plan: func(_ context.Context, name string) (*lifecycle.Plan, error) {
			return executor.buildNodePlan(name), nil
		},
		Planner: func(_ context.Context, kind string, args, _ json.RawMessage) (*lifecycle.Plan, error) {
			var name string
			if err := json.Unmarshal(args, &name); err != nil || kind != nodeKind {
				return nil, lifecycle.Invalid.Errorf("a run of the kind %q is not an upgrade of a compute node", kind)
			}
			return executor.buildNodePlan(name), nil
		},
	}
}

package scheduler

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/journal"
)

// pollHealthGate calls Health if a call is due, and reports whether to decide again immediately.
// The gate's deadline counts from the first failure, so that slow checks of a large wave do not use
// it up.
func (d *coordinator) pollHealthGate(ctx context.Context, reasons []BlockReason) bool {
	if since := d.Now().Sub(d.healthAt); since >= 0 && since < d.pollInterval() {
		return false
	}
	hasResponded, err := d.callSlowHook(ctx, "Health", reasons, d.rollout.Health)
	if d.state.Unhealthy == "" {
		d.state.GateSince = d.Now()
	}
	if !hasResponded {
		return true
	}
	failure := ""
	if err != nil {
		failure = cmp.Or(err.Error(), "Health has failed")
	} else {
		d.passHealthGate(ctx)
	}
	changed := failure == "" || failure != d.state.Unhealthy
	d.healthAt, d.state.Unhealthy = d.Now(), failure
	return changed
}

// passHealthGate lets the next wave begin, and records that the finished hosts have passed their
// soak. A later owner of the job calls Health again, but must not treat those hosts as soaking.
func (d *coordinator) passHealthGate(ctx context.Context) {
	if d.appendRecordOrStop(ctx, journal.Record{Type: journal.RecordResult, Outcome: lifecycle.OutcomeDone}) {
		d.state.Healthy = d.rules.counts.nextWave
	}
}

// isPassedHealthGate reports whether passHealthGate wrote the record.
func isPassedHealthGate(rec journal.Record) bool {
	return rec.Type == journal.RecordResult && rec.Step == "" && rec.Outcome == lifecycle.OutcomeDone
}

func (s *State) endSoaks() {
	for i := range s.Hosts {
		s.Hosts[i].hasSoaked = s.Hosts[i].Outcome == lifecycle.OutcomeDone
	}
}

// DoneHost is a host that a rollout has finished.
type DoneHost struct {
	HostState
	IsCanary bool
	// IsSoaking is true until the next health gate has passed. An idle host does not soak.
	IsSoaking bool
}

// ListDoneHosts returns the hosts that are done, in start order.
func (s Status) ListDoneHosts() (done []DoneHost, err error) {
	rules, err := newDecider(s.Policy, s.Hosts.Hosts)
	if err != nil {
		return nil, err
	}
	rules.replaceCanaries(s.Hosts.Hosts)

	for i, h := range s.Hosts.Hosts {
		if h.Outcome == lifecycle.OutcomeDone {
			isSoaking := !h.hasSoaked && !h.lacksChange
			done = append(done, DoneHost{HostState: h, IsCanary: rules.isCanary(i), IsSoaking: isSoaking})
		}
	}
	return done, nil
}

// callSlowHook calls a hook that may take a long time. It reports the reasons while the hook is
// running, and cancels the hook on a stop or a new control request.
func (d *coordinator) callSlowHook(
	ctx context.Context, name string, reasons []BlockReason, hook func(context.Context) error,
) (hasResponded bool, err error) {
	var caller sync.WaitGroup
	defer caller.Wait()
	call, cancel := context.WithCancel(ctx)
	defer cancel()
	response := make(chan error, 1)
	caller.Go(func() { response <- guard.CallContext(ctx, name, func() error { return hook(call) }) })

	ticker := time.NewTicker(d.pollInterval())
	defer ticker.Stop()
	for seen := d.handledRequests; seen == d.handledRequests && d.stopCause == nil && d.windDownCause() == nil; {
		select {
		case err := <-response:
			return true, err
		case <-ctx.Done():
			d.stopRollout(errInterrupted(ctx))
		case <-d.Stop:
			d.stopRollout(errAskedToStop())
		case <-ticker.C:
			d.reportBlockReasons(reasons)
			d.recordBlockReasons(reasons)
			d.pollControlRequests(ctx)
		}
	}
	return false, nil
}

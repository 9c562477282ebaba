package rig

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// RebuildCanceledAfter runs a rebuild that is canceled after the step, waits an hour, and returns
// the error. If step is empty, the rebuild fails at the restore instead.
func RebuildCanceledAfter(t *testing.T, cluster *fakes.Cluster, host string, role lifecycle.Role, step string) error {
	t.Helper()
	site := cluster.Site()
	plan, err := PlanHost(t.Context(), site.Host(host), ncn.OpRebuild, role)
	require.NoError(t, err)

	if step == "" {
		cluster.Fail(fakes.Exec.Command("ncn.restore"), lifecycle.Denied)
	}
	err = RunPlan(t.Context(), site, plan, lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Step == step {
			_ = cluster.Journal().Signal(t.Context(), plan.ID,
				journal.Request{Action: journal.ActionCancel, Actor: "ops", Time: time.Now()})
		}
	}))
	require.Error(t, err)

	time.Sleep(time.Hour) // until any boot has finished
	return err
}

// CancelOpAfter runs a single-node operation and cancels it after a step. It returns the run's ID
// and error an hour later, when the node has had time to boot.
func CancelOpAfter(
	t *testing.T, cluster *fakes.Cluster, step string, op ncn.Op, host ncn.Host, opts ...ncn.Option,
) (run string, err error) {
	plan, err := PlanHost(t.Context(), host, op, opts...)
	require.NoError(t, err)

	err = RunPlan(t.Context(), cluster.Site(), plan, lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Step == step {
			require.NoError(t, cluster.Journal().Signal(t.Context(), plan.ID,
				journal.Request{Action: journal.ActionCancel, Actor: "boss", Time: time.Now()}))
		}
	}))

	time.Sleep(time.Hour)
	return plan.ID, err
}

// StopOpAfter cancels an operation's context after the step, and returns the ID of the run, which
// remains open.
func StopOpAfter(t *testing.T, step string, operation Operation, host ncn.Host, opts ...ncn.Option) (run string) {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()

	err := operation(ctx, WithObserver(host, func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Step == step {
			run = e.Run
			stop()
		}
	}), opts...)

	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err), "%v", err)
	return run
}

// StartOutageAfterWipe makes the calls to one service fail for a time, from the wipe on.
func StartOutageAfterWipe(cluster *fakes.Cluster, service string, d time.Duration) {
	var end atomic.Pointer[time.Time]
	cluster.OnCall(func(c fakes.Call) error {
		if until := end.Load(); until != nil && strings.HasPrefix(string(c.Op), service) && time.Now().Before(*until) {
			return lifecycle.Unavailable.Errorf("%s is down", service)
		}
		if c.Name == "ncn.wipe-start" {
			end.Store(new(time.Now().Add(d)))
		}
		return nil
	}, nil)
}

// FailTestDuringDisruption breaks a Goss test when the node's run begins to wait for the boot. It
// replaces the cluster's hooks.
func FailTestDuringDisruption(cluster *fakes.Cluster, node, title string) {
	fail := sync.OnceFunc(func() { cluster.FailGossTest(node, title) })
	cluster.OnCall(func(c fakes.Call) error {
		if c.By.Target == node && c.By.Step == "boot" {
			fail()
		}
		return nil
	}, nil)
}

// FailStep makes every call of a step fail with err, until repair is called. It replaces the
// cluster's hooks.
func FailStep(cluster *fakes.Cluster, step string, err error) (repair func()) {
	return failCalls(cluster, err, func(c fakes.Call) bool { return c.By.Step == step })
}

// FailCommand is like [FailStep] for the named command, such as "ncn.restore".
func FailCommand(cluster *fakes.Cluster, name string, err error) (repair func()) {
	return failCalls(cluster, err, func(c fakes.Call) bool { return c.Name == name })
}

func failCalls(cluster *fakes.Cluster, err error, matches func(fakes.Call) bool) (repair func()) {
	cluster.OnCall(func(c fakes.Call) error {
		if matches(c) {
			return err
		}
		return nil
	}, nil)
	return func() { cluster.OnCall(nil, nil) }
}

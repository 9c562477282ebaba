package fakes

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/kube"
)

// Op identifies the operation of a call to the cluster, for matching faults and recording calls.
type Op string

// The basic operations. The first group reads, and the second group writes. Each service declares
// its own additional operations.
const (
	InventoryRead Op = "inventory.read"
	PowerState    Op = "power.state"
	PowerBoot     Op = "power.boot"
	PowerUUID     Op = "power.uuid"
	BSSGet        Op = "bss.get"
	BSSHistory    Op = "bss.history"
	StoreGet      Op = "store.get"
	StoreList     Op = "store.list"

	PowerSet     Op = "power.set"
	PowerSetBoot Op = "power.set-boot"
	BSSPatch     Op = "bss.patch"
	BSSPut       Op = "bss.put"
	StorePut     Op = "store.put"
	StoreDelete  Op = "store.delete"
	Exec         Op = "exec" // any command on a node; [Op.Command] selects one
	SetHostKeys  Op = "hostkeys.set"
)

// Call is a call to the cluster, for hooks and records.
type Call struct {
	Op     Op
	Host   string
	Name   string              // command name, for Exec
	By     lifecycle.Execution // the run and step that made the call, if known
	Detail string              // depends on Op: a power action, an object's key, boot parameters
	Time   time.Time
	Writes bool // false for the lock table, which is bookkeeping like the journal

	ctx   context.Context
	fault fault
}

// Context returns the context of the call, or nil if the call has none. A hook can use the context
// to identify the caller, and to notice when the caller stops waiting.
func (c Call) Context() context.Context { return c.ctx }

// callHooks has the functions set by [Cluster.OnCall].
type callHooks struct {
	mu     sync.Mutex
	before func(Call) error
	after  func(Call) error

	// hasServerExited is set when the handler of [Cluster.ServeBoot] calls t.Fatal. The next call
	// of a run repeats the Goexit, or the run would wait for the boot until it times out.
	hasServerExited atomic.Bool
}

// OnCall sets functions that are called before and after each call to the cluster, without a lock
// held. Tests use them to kill or pause a controller. If before returns an error, the call fails
// with it and has no effect. If after returns an error, the call fails with it after taking effect.
// Either function may be nil. Both must be safe for concurrent use, because even a single run makes
// calls from several goroutines, for example for its heartbeats.
func (c *Cluster) OnCall(before, after func(Call) error) {
	c.hooks.mu.Lock()
	defer c.hooks.mu.Unlock()
	c.hooks.before, c.hooks.after = before, after
}

func (c *Cluster) currentHooks() (before, after func(Call) error) {
	c.hooks.mu.Lock()
	defer c.hooks.mu.Unlock()
	return c.hooks.before, c.hooks.after
}

// runCallUnderLock executes a call to the cluster, with hooks and faults. runCallUnderLock holds
// the lock during the effect, and records the call. The effect may set the call's Detail.
func (c *Cluster) runCallUnderLock(ctx context.Context, call Call, effect func(*Call) error) error {
	call.By, _ = lifecycle.ExecutionFrom(ctx)
	return c.runWithFaults(ctx, call, func(call *Call) error { return c.applyCallEffect(call, effect) })
}

// runWithFaults calls apply, with hooks and faults.
func (c *Cluster) runWithFaults(ctx context.Context, call Call, apply func(*Call) error) (err error) {
	if call.By.Run != "" {
		if c.hooks.hasServerExited.Swap(false) {
			runtime.Goexit()
		}
		defer func() { c.noteResult(ctx, call, err) }()
	}
	if err := ctx.Err(); err != nil {
		return lifecycle.Wrap(err, call.Host)
	}

	call.ctx = ctx
	before, after := c.currentHooks()
	if before != nil {
		if err := before(call); err != nil {
			return err
		}
	}

	call.fault = c.takeMatchingFault(call)
	if err := call.fault.waitForDelay(ctx, call); err != nil {
		return err
	}
	if call.fault.kind != "" {
		return lifecycle.Wrap(call.fault.kind.Errorf("injected fault"), call.Host)
	}

	err = apply(&call)

	if after != nil {
		if err := after(call); err != nil {
			return err
		}
	}
	if err != nil {
		return err
	}
	if call.fault.loseReply {
		return lifecycle.Wrap(lifecycle.Unknown.Errorf(
			"the connection ended before the response came (injected fault)"), call.Host)
	}
	return nil
}

func (c *Cluster) applyCallEffect(call *Call, effect func(*Call) error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()

	call.Time = c.clock.Now()
	if call.Writes {
		c.checkWriteInvariants(*call)
	}

	switch {
	case call.fault.ignore:
		return nil
	case call.fault.late > 0:
		later := *call
		c.clock.ScheduleAfter(call.fault.late, func() { _ = c.runAndRecordWrite(&later, effect) })
		return nil
	}

	err := c.runAndRecordWrite(call, effect)
	if m := c.machines[call.Host]; m != nil && call.fault.crash {
		m.losePower()
	}
	return err
}

func (c *Cluster) runAndRecordWrite(call *Call, effect func(*Call) error) error {
	if err := effect(call); err != nil {
		return err
	}
	if call.Writes {
		c.writeCalls = append(c.writeCalls, *call)
	}
	return nil
}

// Intercept executes a call of a network server, with hooks and injected faults. The effect runs
// without the cluster's lock, so the effect may take time, and may call the exported methods of
// machines. Intercept returns the effect's error. If Intercept returns [lifecycle.Unknown] after
// the effect, the server must not send a response. If Intercept returns nil without the effect, the
// server must report success. For [Exec], Intercept sets the call's Writes.
//
// A fault of [Cluster.DelayEffect] is a [lifecycle.Invalid] error, because a command's input and
// output end with the session. [Cluster.ServeStale] has no effect.
func (c clusterInternals) Intercept(ctx context.Context, call Call, effect func(*Call) error) error {
	if call.Op == Exec {
		call.Writes = isWriteCommand(call.Name)
	}
	return c.runWithFaults(ctx, call, func(call *Call) error {
		if call.fault.late > 0 {
			return lifecycle.Wrap(lifecycle.Invalid.Errorf(
				"delayed effects are not supported for network calls"), call.Host)
		}
		return c.applyCallEffectUnlocked(call, effect)
	})
}

// applyCallEffectUnlocked is like applyCallEffect, but releases the lock during the effect.
func (c *Cluster) applyCallEffectUnlocked(call *Call, effect func(*Call) error) error {
	c.mu.Lock()
	c.clock.RunDueTimers()
	call.Time = c.clock.Now()
	if call.Writes {
		c.checkWriteInvariants(*call)
	}
	c.mu.Unlock()

	var err error
	if !call.fault.ignore {
		err = effect(call)
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if err == nil && call.Writes && !call.fault.ignore {
		c.writeCalls = append(c.writeCalls, *call)
	}
	if m := c.machines[call.Host]; m != nil && call.fault.crash && !call.fault.ignore {
		m.losePower()
	}
	return err
}

// newModelEnv returns the lock, clock, faults and violations that the models of services share.
func (c *Cluster) newModelEnv() simenv.Env {
	return simenv.Env{Locker: &c.mu, Clock: &c.clock, RunCall: c.runModelCall, AddViolation: c.addViolation}
}

// runModelCall is runCallUnderLock for the models in other packages.
func (c *Cluster) runModelCall(ctx context.Context, in simenv.Call, effect func(*simenv.Call) error) error {
	call := Call{Op: Op(in.Op), Host: in.Host, Name: in.Name, Detail: in.Detail, Writes: in.Writes}
	return c.runCallUnderLock(ctx, call, func(call *Call) error {
		in.By = call.By
		in.Stale = call.fault.stale
		m := c.machines[call.Host]
		if policy, ok := ctx.Value(runenv.DrainPolicyKey{}).(kube.Policy); ok && m != nil {
			m.drainPolicy = &policy
		}

		if m == nil || call.Op != KubePatchNode {
			return effect(&in)
		}

		wasCordoned := c.kube.PeekNode(call.Host).Unschedulable
		err := effect(&in)

		uncordons := wasCordoned && !c.kube.PeekNode(call.Host).Unschedulable
		if uncordons {
			m.drainPolicy = nil
		}
		if uncordons && call.By.Run == "" {
			m.checkUncordonOutsideRun(ctx)
		}
		return err
	})
}

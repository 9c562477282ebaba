package fakes

import (
	"context"

	"github.com/ncnkit/lifecycle"
)

// Intercept executes a call of a network server, with hooks and injected faults. The effect runs without the cluster's lock, so the effect may take time, and may call the exported methods of machines. Intercept returns the effect's error. If Intercept returns [lifecycle.Unknown] after the effect, the server must not send an answer. If Intercept returns nil without the effect, the server must report success. For [Exec], Intercept sets the call's Writes.
//
// A fault of [Cluster.DelayEffect] is a [lifecycle.Invalid] error, because a command's input and output end with the session. [Cluster.ServeStale] has no effect.
func (c *Cluster) Intercept(ctx context.Context, call Call, effect func(*Call) error) error {
	if call.Op == Exec {
		call.Writes = isWriteCommand(call.Name)
	}
	return c.runWithFaults(ctx, call, func(call *Call) error {
		if call.fault.late > 0 {
			return lifecycle.Errorf(lifecycle.Invalid, string(call.Op), call.Host, "delayed effects are not supported for network calls")
		}
		return c.applyCallUnlocked(call, effect)
	})
}

// applyCallUnlocked is like applyCall, but releases the lock during the effect.
func (c *Cluster) applyCallUnlocked(call *Call, effect func(*Call) error) error {
	c.mu.Lock()
	c.runDueTimers()
	call.Time = c.now()
	if call.Writes {
		c.checkWriteCall(*call)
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

package crus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
)

// bootName is the name of the step's reboot, by which it is found again.
func (st *step) bootName() string { return fmt.Sprintf("crus-%s-%d", st.args.Session, st.args.Number) }

// begun reports whether the reboot was begun, perhaps by a process that died before it could record that.
func (st *step) begun(ctx context.Context) (begun bool, err error) {
	err = st.try(ctx, "the boot service", func(ctx context.Context) error {
		_, err := st.Boot.Look(ctx, st.bootName())
		begun = err == nil
		if errors.Is(err, lifecycle.NotFound) {
			return nil
		}
		return err
	})
	return begun, err
}

// reboot begins to reboot the nodes. Each is seen to be drained and idle right before. begun is false when none is.
func (st *step) reboot(ctx context.Context) (begun bool, err error) {
	grouped := false
	for since := time.Now(); ; {
		idle, err := st.quiesce(ctx)
		if err != nil || len(idle) == 0 {
			return false, err
		}
		if !grouped { // which takes a while for many nodes: look again after that
			err := st.try(ctx, "the group "+st.UpgradingLabel, func(ctx context.Context) error { return st.Groups.Add(ctx, st.UpgradingLabel, idle) })
			if err != nil {
				return false, err
			}
			grouped = true
			continue
		}
		if err := lifecycle.CheckLease(ctx); err != nil {
			return false, err
		}
		err = st.Boot.Start(ctx, st.bootName(), st.UpgradeTemplateID, idle)
		if kind := lifecycle.KindOf(err); !kind.Temporary() && kind != lifecycle.Unknown || time.Since(since) > serviceTimeout {
			return err == nil, err
		}
		lifecycle.Notify(ctx, "the boot service", err.Error())
		select {
		case <-time.After(st.Poll):
		case <-ctx.Done():
		}
	}
}

// comeBack waits until each node is in service again or has failed.
func (st *step) comeBack(ctx context.Context) error {
	left, err := st.notFailed(ctx)
	if err != nil {
		return err
	}
	began := time.Now()
	var ended time.Time // since when the reboot has ended and every service answers
	return st.wait(ctx, "the nodes to come back", st.BootTimeout+st.ReadyTimeout+serviceTimeout, func(ctx context.Context) (bool, string, error) {
		if len(left) == 0 {
			return true, "", nil
		}
		r, err := st.Boot.Look(ctx, st.bootName())
		var nodes []Node
		if err == nil {
			nodes, err = st.WLM.Nodes(ctx, left)
		}
		if err != nil {
			ended = time.Time{}
			return false, "", err
		}
		if r.Ended && ended.IsZero() {
			ended = time.Now()
		}
		late := r.Ended && time.Since(ended) >= st.ReadyTimeout || !r.Ended && time.Since(began) >= st.BootTimeout
		v := st.judge(r, nodes, late)
		if err := st.act(ctx, v); err != nil {
			return false, "", err
		}
		left = names(v.left)
		return len(left) == 0, some(v.why), nil
	})
}

// verdict sorts the nodes of a step. Those in no list are in service again.
type verdict struct {
	booted    []Node   // to be returned to service
	undrained []string // to be drained again
	failed    []Node   // by the word of the boot service
	late      []Node
	left      []Node   // to be looked at again
	why       []string // the same, for people
}

// judge decides about each node, and changes none.
func (st *step) judge(r Reboot, nodes []Node, late bool) (v verdict) {
	isBooted := map[string]bool{}
	for _, x := range r.Booted {
		isBooted[x] = true
	}
	for _, n := range nodes {
		why, failed := r.Failed[n.XName]
		booted, proven := isBooted[n.XName], n.Ready && !n.Booted.IsZero() && !n.Booted.Before(r.Since)
		gone := r.Ended && !booted // left out, or rebooted by somebody else since
		switch {
		case failed:
			st.why[n.XName] = why
			v.failed = append(v.failed, n)
			continue
		case proven && !st.isOurs(n) && (booted || gone && !n.Drained):
			if st.isFree(n.XName) {
				continue
			}
		case proven && booted:
			v.booted = append(v.booted, n)
		case gone:
			st.why[n.XName] = "the boot service left it out"
			if r.Why != "" {
				st.why[n.XName] = r.Why
			}
			v.failed = append(v.failed, n)
			continue
		case late:
			st.why[n.XName] = "not back in time: " + n.State
			v.late = append(v.late, n)
			continue
		case !booted && !n.Drained: // a workload manager that is killed can lose a drain
			v.undrained = append(v.undrained, n.XName)
		}
		v.left, v.why = append(v.left, n), append(v.why, n.XName+" ("+n.State+")")
	}
	return v
}

// isFree reports whether the node has been in service for so long that the workload manager does not forget it.
func (st *step) isFree(xname string) bool {
	if st.free[xname].IsZero() {
		st.free[xname] = time.Now()
	}
	return time.Since(st.free[xname]) >= saveTime
}

// act carries a verdict out. Nodes go to the failed group last: a step that is killed before that comes to the same verdict again.
func (st *step) act(ctx context.Context, v verdict) error {
	if err := st.resume(ctx, v.booted); err != nil {
		return err
	}
	if len(v.undrained) > 0 {
		if err := st.WLM.Drain(ctx, v.undrained, reasonDrain+st.args.Session); err != nil {
			return err
		}
	}
	for _, f := range []struct {
		reason string
		nodes  []Node
	}{{reasonFailed, v.failed}, {reasonLate, v.late}} {
		if len(f.nodes) == 0 {
			continue
		}
		free := names(slices.DeleteFunc(slices.Clone(f.nodes), func(n Node) bool { return n.Drained && !st.isOurs(n) })) // an administrator's drain stays
		if len(free) > 0 {
			if err := st.WLM.Fail(ctx, free, f.reason+st.args.Session); err != nil {
				return err
			}
		}
		if err := st.Groups.Add(ctx, st.FailedLabel, names(f.nodes)); err != nil {
			return err
		}
	}
	return nil
}

package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/ncn"
)

type unlockCmd struct {
	nodeJob
	Force string `placeholder:"REASON" help:"Unlock without checks or actions. Nodes stay out of service."`
}

// Help shows examples.
func (*unlockCmd) Help() string {
	return "When a job leaves a node out of service, the node stays locked, " +
		"which can block maintenance on other nodes. \"ncnctl nodes\" shows its pending checks. " +
		"After you repair the node, this command repeats those checks, returns the node to service, " +
		"and runs the actions of the \"returned\" phase. It also unblocks a rollout if the node failed its checks " +
		"during the --soak period.\n\n" + formatExamples(
		"unlock ncn-w001",
		"unlock ncn-w001 --force 'waiting for a new mainboard'",
	)
}

// Run unlocks the nodes.
func (c *unlockCmd) Run(ctx context.Context, a *app) error {
	return c.submitSpec(ctx, a, ncn.Spec{Op: ncn.OpUnlock, Force: c.Force})
}

func dropsPending(spec ncn.Spec) bool { return spec.Op == ncn.OpUnlock && spec.Force != "" }

// printDroppedItems prints the pending items that a forced unlock would drop.
func (a *app) printDroppedItems(ctx context.Context, w *console, details *ncn.PreviewDetails) {
	for _, n := range details.Nodes {
		if n.Drops != nil {
			w.printf("%s: %s", n.Node, describeLock(a.relabelLock(ctx, *n.Drops)))
		} else {
			w.printf("%s has no maintenance lock.", n.Node)
		}
	}
	w.printf("WARNING: --force drops all pending actions and checks, and lets jobs take other nodes down.")
	if slices.ContainsFunc(details.Nodes, func(n ncn.NodePreview) bool { return n.Role.InKubernetes() }) {
		w.printf("A cordoned node stays cordoned until you uncordon it.")
	} else {
		w.printf("If an action has taken a node out of service, you must put it back yourself.")
	}
}

// relabelLock returns a lock for display, with the state that "jobs" shows for its job. The lock
// table cannot tell a paused job from one whose process has died.
func (a *app) relabelLock(ctx context.Context, lock ncn.MaintenanceLock) ncn.MaintenanceLock {
	if lock.State != ncn.LockInterrupted {
		return lock
	}
	s, _ := a.site.Jobs().Get(ctx, lock.Job) // the job may be in another journal
	if s.Activity == "paused" {
		lock.State = ncn.LockState(s.Activity)
	}
	return lock
}

func describeLock(lock ncn.MaintenanceLock) string {
	text := fmt.Sprintf("%s; job %s (%s) since %s",
		lock.State, lock.Job, joinNonEmpty(" by ", string(lock.Op), lock.Actor), formatTime(lock.Since))
	return joinNonEmpty("; pending ", text, describePending(lock))
}

func describePending(lock ncn.MaintenanceLock) string {
	list := func(noun string, names []string) string {
		if len(names) == 0 {
			return ""
		}
		return noun + ": " + strings.Join(names, ", ")
	}
	return joinNonEmpty("; ", list("actions", lock.Actions), list("checks", lock.Checks))
}

// printLocks prints nothing for an empty lock table.
func (a *app) printLocks(locks []ncn.MaintenanceLock) {
	if len(locks) == 0 {
		return
	}
	rows := [][]string{{"LOCKED", "STATE", "JOB", "AGE", "OPERATION", "USER", "SINCE", "HEARTBEAT", "PENDING"}}
	for _, lock := range locks {
		heartbeat := ""
		if !lock.Heartbeat.IsZero() {
			heartbeat = formatTime(lock.Heartbeat)
		}
		rows = append(rows, []string{
			lock.Node, string(lock.State), lock.Job, formatAge(lock.Since), string(lock.Op), lock.Actor,
			formatTime(lock.Since), heartbeat, describePending(lock),
		})
	}
	a.stdout.printBlankLine()
	a.printListing(rows, "OPERATION", "USER", "SINCE", "HEARTBEAT")
}

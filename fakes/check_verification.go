package fakes

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"
	"time"
	"weak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// This file checks I20 from the calls that reach the cluster, and from the plans of their runs. It
// reads neither a journal nor the lock table. Of a site's actions and checks, it sees only
// the scripts. check_return.go covers the others, within one journal.

// callerPlan is the plan of the run that makes a call.
type callerPlan struct {
	op   ncn.Op
	spec struct {
		Force string
		Waive ncn.Waivers
	}
	facts             siteHooks
	verificationSteps []string

	source weak.Pointer[lifecycle.Plan] // two journals can have one ID
}

// notePlanOfCaller returns nil unless a run of package ncn makes the call.
func (c *Cluster) notePlanOfCaller(ctx context.Context) *callerPlan {
	executor, ok := ctx.Value(runenv.ExecutorKey{}).(interface{ Plan() *lifecycle.Plan })
	if !ok || lifecycle.InDryRun(ctx) {
		return nil
	}
	plan := executor.Plan()
	op, ok := strings.CutPrefix(plan.Kind, "ncn.")
	if !ok {
		delete(c.plans, plan.ID)
		return nil
	}
	if known := c.plans[plan.ID]; known == nil || known.source != weak.Make(plan) {
		p := &callerPlan{op: ncn.Op(op), verificationSteps: listVerificationSteps(plan), source: weak.Make(plan)}
		_ = json.Unmarshal(plan.Args, &p.spec) // a malformed plan permits nothing
		_ = json.Unmarshal(plan.Facts, &p.facts)
		c.plans[plan.ID] = p
	}
	return c.plans[plan.ID]
}

// verification is what is pending for a machine since runs have changed it.
type verification struct {
	changedBy string                  // the last run; empty once the node may take pods
	scripts   map[string]*pendingItem // by command

	isInProgress bool       // a run has lifted the taint, and none has restarted the machine since
	givenUpAt    time.Time  // when a run has ended without the verification, and has reached the API throughout
	verifier     executorID // the last owner that has made a call in the verification
	openSince    time.Time  // the first of its calls at which the node took pods
}

type pendingItem struct {
	siteHook
	hasSucceeded bool
	hasRun       bool // if false, the item may be a Go function that has the name of a command
}

// executorID identifies one process of a run.
type executorID struct {
	run   string
	epoch int64
}

func executorOf(by lifecycle.Execution) executorID { return executorID{by.Run, by.Epoch} }

func (h siteHook) command() string {
	if h.Phase != "" {
		return "action." + h.Name
	}
	return "check." + h.Name
}

// changesNode reports whether the hook is an action that runs while the node is out of service.
func (h siteHook) changesNode() bool {
	return h.Phase != "" && h.Phase != ncn.BeforeDisruption && h.Phase != ncn.Returned
}

// listPending returns the commands that must still succeed before the given stage.
func (v *verification) listPending(before ncn.CheckStage) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(v.scripts)), func(command string) bool {
		d := v.scripts[command]
		isDueLater := d.Before == ncn.NextNode && before == ncn.Return
		return d.hasSucceeded || isDueLater
	})
}

func restartsOrErases(call Call) bool {
	return call.Op == PowerSet || endsBoot(call) || call.Name == "ncn.wipe-start"
}

// noteChange adds the pending items of a write that changes the run's machine.
func (m *Machine) noteChange(call Call, plan *callerPlan) {
	isAction := slices.ContainsFunc(plan.facts.Actions, func(a siteHook) bool {
		return a.command() == call.Name && a.changesNode()
	})
	if !isAction && !restartsOrErases(call) {
		return
	}
	m.checkOwnerWasNotOverruled(call.By)
	m.checkMayTakeOut(call.By.Run, plan)
	p := &m.verification
	if p.changedBy == "" && len(p.listPending(ncn.NextNode)) == 0 {
		p.scripts = map[string]*pendingItem{}
	}
	for command, d := range p.scripts {
		isCheck := d.Phase == ""
		isUndoneByCall := d.Phase == ncn.Booted && !isAction
		if isCheck || command == call.Name || isUndoneByCall {
			d.hasSucceeded = false
		}
	}
	isPowerOp := plan.op == ncn.OpPowerOff || plan.op == ncn.OpPowerCycle
	if isPowerOp || !slices.Contains(plan.op.CheckStages(), ncn.Shutdown) {
		return // the caller of a power operation decides when the node takes pods
	}
	p.changedBy, p.isInProgress = call.By.Run, p.isInProgress && isAction
	for _, e := range slices.Concat(plan.facts.Actions, plan.facts.Checks) {
		isDue := e.Before == ncn.Return || e.Before == ncn.NextNode ||
			e.changesNode() && !e.Complete && e.LeftOut == ""
		mustRun := m.c.commands[e.command()] != nil && m.c.commands[e.command()+".check"] == nil
		if isDue && mustRun && p.scripts[e.command()] == nil && plan.spec.Waive[e.Name] == "" {
			p.scripts[e.command()] = &pendingItem{siteHook: e}
		}
	}
}

// completingPending returns a command that also notes its success. Unknown is a lost connection.
func (c *Cluster) completingPending(name string, f CommandFunc) CommandFunc {
	isActionOrCheck := strings.HasPrefix(name, "action.") || strings.HasPrefix(name, "check.")
	if f == nil || !isActionOrCheck {
		return f
	}
	return func(m *Machine, args []string, stdin io.Reader, stdout, stderr io.Writer) error {
		err := f(m, args, stdin, stdout, stderr)
		c.mu.Lock()
		defer c.mu.Unlock()
		if len(args) == 0 || c.machines[args[0]] == nil {
			return err
		}
		if d := c.machines[args[0]].verification.scripts[name]; d != nil {
			d.hasRun = true
			d.hasSucceeded = d.hasSucceeded || err == nil || d.Phase != "" && errors.Is(err, lifecycle.Unknown)
		}
		return err
	}
}

// noteResult follows a run by its calls, including those that only read, or that fail.
func (c *Cluster) noteResult(ctx context.Context, call Call, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m, plan := c.machines[call.By.Target], c.notePlanOfCaller(ctx)
	if m == nil || plan == nil {
		return
	}
	m.noteLimit(call.By)
	switch p, step := &m.verification, call.By.Step; {
	case err != nil && p.verifier == executorOf(call.By) && strings.HasPrefix(string(call.Op), "kube."):
		p.openSince, p.givenUpAt = time.Time{}, time.Time{}
	case err != nil:
	case step == stepid.Unlock && plan.op == ncn.OpUnlock && plan.spec.Force != "":
		*p, m.share.takenBy = verification{}, ""
	case step == stepid.Unlock:
		if call.Op == KubeUpdateObject {
			p.verifier, p.givenUpAt = executorOf(call.By), c.clock.Now()
			m.resetShareIfInService()
		}
	case step == stepid.Uncordon, strings.HasPrefix(step, stepid.SettlePrefix): // storage nodes have no cordon
		maps.DeleteFunc(p.scripts, func(_ string, d *pendingItem) bool { return plan.spec.Waive[d.Name] != "" })
		if m.up && len(p.listPending(ncn.Return)) == 0 {
			p.changedBy, p.isInProgress = "", false
			maps.DeleteFunc(p.scripts, func(_ string, d *pendingItem) bool { return d.Before != ncn.NextNode })
		}
	case slices.Contains(plan.verificationSteps, step) && call.Name != "configmaps":
		m.checkVerifierCordonsAgain(call.By)
	}
}

// listVerificationSteps returns the steps between the lifting of the taint and the uncordon.
func listVerificationSteps(plan *lifecycle.Plan) (ids []string) {
	for _, s := range plan.Steps {
		if s.ID == stepid.Uncordon {
			break
		}
		ids = append(ids, s.ID)
	}
	if at := slices.Index(ids, stepid.Untaint); at >= 0 {
		return ids[at+1:]
	}
	return nil
}

func hasUnverifiedTaint(n kube.Node) bool {
	return slices.ContainsFunc(n.Taints, func(t kube.Taint) bool { return t.Key == ncn.UnverifiedTaint })
}

// isOpenUnverified ignores the taints of the site, so that masters are checked too.
func (m *Machine) isOpenUnverified() bool {
	if m.verification.changedBy == "" || m.c.limitOf == nil {
		return false
	}
	n := m.c.kube.PeekNode(m.node.Name)
	return m.c.kube.IsNodeReady(m.node.Name) && !n.Unschedulable && !hasUnverifiedTaint(n)
}

// checkScriptsPassed checks an uncordon by a run.
func (m *Machine) checkScriptsPassed(run string) {
	mayBeFunction := func(command string) bool { return m.c.limitOf == nil && !m.verification.scripts[command].hasRun }
	if unpaid := slices.DeleteFunc(m.verification.listPending(ncn.Return), mayBeFunction); len(unpaid) > 0 {
		m.c.addViolation("I20", "run %s uncordons %s, which run %s has changed, although %s has not succeeded since",
			run, m.node.Name, m.verification.changedBy, strings.Join(unpaid, ", "))
	}
}

// checkTakesNoPodsUnverified checks each new state of a Node. During a verification, the Node has
// only its cordon, which an operator can undo.
func (m *Machine) checkTakesNoPodsUnverified() {
	p := &m.verification
	isGivenUp := !p.givenUpAt.IsZero() && m.c.clock.Now().After(p.givenUpAt)
	switch {
	case !m.isOpenUnverified():
		p.openSince = time.Time{}
	case !p.isInProgress || isGivenUp:
		m.c.addViolation("I20", "%s takes pods, although run %s has changed it, and no verification is under way",
			m.node.Name, p.changedBy)
	}
}

// checkVerifierCordonsAgain checks a call that is made during a verification.
func (m *Machine) checkVerifierCordonsAgain(by lifecycle.Execution) {
	p, now := &m.verification, m.c.clock.Now()
	if p.verifier != executorOf(by) {
		p.verifier, p.openSince = executorOf(by), time.Time{}
	}
	switch {
	case !m.isOpenUnverified():
	case p.openSince.IsZero():
		p.openSince = now
	case now.Sub(p.openSince) > m.c.pollInterval:
		m.c.addViolation("I20", "run %s continues with the verification of %s, and has not cordoned it again",
			by.Run, m.node.Name)
	}
}

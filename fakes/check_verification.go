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

	source weak.Pointer[lifecycle.Plan] // distinguishes plans with the same ID in different journals
}

// notePlanOfCaller parses, caches and returns the plan of the run that makes a call. It returns nil
// unless the run belongs to package ncn.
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

// verification tracks the actions and checks that are pending since a run has changed a machine.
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
	if h.BuiltIn {
		return patchInstallCommand
	}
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
		item := v.scripts[command]
		isDueLater := item.Before == ncn.NextNode && before == ncn.Return
		return item.hasSucceeded || isDueLater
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

	v := &m.verification
	if v.changedBy == "" && len(v.listPending(ncn.NextNode)) == 0 {
		v.scripts = map[string]*pendingItem{}
	}
	for command, item := range v.scripts {
		isCheck := item.Phase == ""
		isUndoneByCall := item.Phase == ncn.Booted && !isAction
		if isCheck || command == call.Name || isUndoneByCall {
			item.hasSucceeded = false
		}
	}

	isPowerOp := plan.op == ncn.OpPowerOff || plan.op == ncn.OpPowerCycle
	if isPowerOp || !slices.Contains(plan.op.CheckStages(), ncn.Shutdown) {
		return // the caller of a power operation decides when the node takes pods
	}

	v.changedBy = call.By.Run
	v.isInProgress = v.isInProgress && isAction
	m.addPendingScripts(plan)
}

// addPendingScripts adds the plan's scripts that must succeed after a change of the machine.
func (m *Machine) addPendingScripts(plan *callerPlan) {
	scripts := m.verification.scripts
	for _, hook := range slices.Concat(plan.facts.Actions, plan.facts.Checks) {
		command := hook.command()
		isDueAction := hook.changesNode() && !hook.Complete && hook.LeftOut == ""
		isDue := isDueAction || hook.Before == ncn.Return || hook.Before == ncn.NextNode
		mustRun := m.cluster.commands[command] != nil && m.cluster.commands[command+".check"] == nil
		if isDue && mustRun && scripts[command] == nil && plan.spec.Waive[hook.Name] == "" {
			scripts[command] = &pendingItem{siteHook: hook}
		}
	}
}

// trackScriptResult wraps the script of an action or a check, so that its result is recorded in the
// machine's verification. An action that loses its connection counts as successful.
func (c *Cluster) trackScriptResult(name string, f CommandFunc) CommandFunc {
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
		if item := c.machines[args[0]].verification.scripts[name]; item != nil {
			item.hasRun = true
			actionLostConnection := item.Phase != "" && errors.Is(err, lifecycle.Unknown)
			item.hasSucceeded = item.hasSucceeded || err == nil || actionLostConnection
		}
		return err
	}
}

// noteResult tracks the progress of a run by its calls, including reads and failed calls.
func (c *Cluster) noteResult(ctx context.Context, call Call, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	m := c.machines[call.By.Target]
	plan := c.notePlanOfCaller(ctx)
	if m == nil || plan == nil {
		return
	}

	m.noteLimit(call.By)

	v := &m.verification
	if err != nil {
		// A run that cannot reach Kubernetes is not expected to cordon or taint the node.
		if v.verifier == executorOf(call.By) && strings.HasPrefix(string(call.Op), "kube.") {
			v.openSince, v.givenUpAt = time.Time{}, time.Time{}
		}
		return
	}

	switch step := call.By.Step; {
	case step == stepid.Unlock && plan.op == ncn.OpUnlock && plan.spec.Force != "":
		*v = verification{}
		m.share.takenBy = ""
	case step == stepid.Unlock:
		if call.Op == KubeUpdateObject {
			v.verifier = executorOf(call.By)
			v.givenUpAt = c.clock.Now()
			m.resetShareIfInService()
		}
	case stepid.IsReturn(step), strings.HasPrefix(step, stepid.SettlePrefix): // storage nodes have no cordon
		maps.DeleteFunc(v.scripts, func(_ string, item *pendingItem) bool { return plan.spec.Waive[item.Name] != "" })
		if m.up && len(v.listPending(ncn.Return)) == 0 {
			v.changedBy = ""
			v.isInProgress = false
			maps.DeleteFunc(v.scripts, func(_ string, item *pendingItem) bool { return item.Before != ncn.NextNode })
		}
	case slices.Contains(plan.verificationSteps, step) && call.Name != "configmaps":
		m.checkVerifierCordonsAgain(call.By)
	}
}

// listVerificationSteps returns the steps between the lifting of the taint and the uncordon.
func listVerificationSteps(plan *lifecycle.Plan) (ids []string) {
	for _, s := range plan.Steps {
		if stepid.IsReturn(s.ID) {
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

// isOpenUnverified reports whether a changed node is schedulable before it has been verified. It
// ignores the site's own taints, so that masters are checked too.
func (m *Machine) isOpenUnverified() bool {
	if m.verification.changedBy == "" || m.cluster.limitOf == nil {
		return false
	}
	n := m.cluster.kube.PeekNode(m.node.Name)
	return m.cluster.kube.IsNodeReady(m.node.Name) && !n.Unschedulable && !hasUnverifiedTaint(n)
}

// checkScriptsPassed checks an uncordon by a run.
func (m *Machine) checkScriptsPassed(run string) {
	mayBeFunction := func(command string) bool { return m.cluster.limitOf == nil && !m.verification.scripts[command].hasRun }
	if pending := slices.DeleteFunc(m.verification.listPending(ncn.Return), mayBeFunction); len(pending) > 0 {
		m.cluster.addViolation("I20",
			"run %s uncordons %s, which run %s has changed, although %s has not succeeded since",
			run, m.node.Name, m.verification.changedBy, strings.Join(pending, ", "))
	}
}

// checkTakesNoPodsUnverified checks each new state of a Node. During a verification, the Node has
// only its cordon, which an operator can undo.
func (m *Machine) checkTakesNoPodsUnverified() {
	v := &m.verification
	isGivenUp := !v.givenUpAt.IsZero() && m.cluster.clock.Now().After(v.givenUpAt)

	switch {
	case !m.isOpenUnverified():
		v.openSince = time.Time{}
	case !v.isInProgress || isGivenUp:
		m.cluster.addViolation("I20", "%s takes pods, although run %s has changed it, and no verification is under way",
			m.node.Name, v.changedBy)
	}
}

// checkVerifierCordonsAgain checks a call that is made during a verification.
func (m *Machine) checkVerifierCordonsAgain(by lifecycle.Execution) {
	v := &m.verification
	now := m.cluster.clock.Now()
	if v.verifier != executorOf(by) {
		v.verifier = executorOf(by)
		v.openSince = time.Time{}
	}

	switch {
	case !m.isOpenUnverified():
	case v.openSince.IsZero():
		v.openSince = now
	case now.Sub(v.openSince) > m.cluster.pollInterval:
		m.cluster.addViolation("I20", "run %s continues with the verification of %s, and has not cordoned it again",
			by.Run, m.node.Name)
	}
}

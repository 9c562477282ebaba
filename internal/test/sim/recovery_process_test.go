package sim_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

type faultKind string

const (
	cancelAfter faultKind = "canceled after"
	refuse      faultKind = "every call fails in"
	loseReply   faultKind = "a reply is lost in"
	killBefore  faultKind = "killed before"
	killWithin  faultKind = "killed after the first effect of"
)

// fault hits one step of a run.
type fault struct {
	kind           faultKind
	at             float64 // position in the plan, from 0 to 1
	step           string  // replaces the position
	isOfSecondNode bool
}

// operatorProcess is one command of the operator.
type operatorProcess struct {
	model *recoveryModel
	ctx   context.Context
	site  *ncn.Site
	jobs  *job.Service
	kill  func()

	mu     sync.Mutex
	fault  fault
	job    string // that the process has run
	first  string // the first node that has run a step
	step   string // that the fault hits
	fired  bool
	dead   bool
	lowest int // failure tolerance of etcd and Ceph; negative if one has lost its quorum

	isBack    map[string]bool   // by node: the run has seen the node back in service, or has completed a restore
	isIdle    map[string]bool   // by node: the plan leaves the node alone
	restarted map[string]bool   // by node: the operator has restarted it by hand
	takenDown map[string]string // by node: the first step that has cordoned the node, or has changed its power
}

var errInjected = lifecycle.Denied.Errorf("injected fault")

func (p *operatorProcess) isFaultDue(e lifecycle.Event) bool {
	switch f := p.fault; {
	case f.kind == "", f.isOfSecondNode && e.Node == p.first:
		return false
	case f.step != "":
		return e.Step == f.step
	}
	return e.Index > int(p.fault.at*float64(e.Total))
}

func (p *operatorProcess) handleEvent(e lifecycle.Event) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if e.Step == "" || e.Operation == string(ncn.OpUnlock) {
		return
	}

	if p.first == "" {
		p.job, p.first = e.Job, e.Node
	}
	if p.step == "" && p.isFaultDue(e) {
		p.step = e.Step
	}

	hasEnded := e.Type == lifecycle.EventResult
	if e.Step == "boot-script" && e.Type == lifecycle.EventWait && strings.Contains(e.Detail, "by hand") {
		p.restartByHand(e.Node)
	}
	isHealthy := e.Step == "check-healthy" && e.Outcome == lifecycle.OutcomeDone
	isRestored := e.Operation == string(ncn.OpRestore) && e.Index == e.Total && e.Outcome != lifecycle.OutcomeFailed
	if isHealthy || isRestored {
		p.isBack[e.Node] = p.isBack[e.Node] || hasEnded
	}
	p.isIdle[e.Node] = p.isIdle[e.Node] || e.Step == "idle"

	switch {
	case e.Step != p.step || p.fired:
	case p.fault.kind == killBefore, p.fault.kind == killWithin && hasEnded:
		p.fired, p.dead = true, true
		p.kill()
	case p.fault.kind == cancelAfter && hasEnded:
		p.fired = true
		_ = p.site.Journal.Signal(p.ctx, e.Run, // fails after the last step
			journal.Request{Action: journal.ActionCancel, Actor: "operator", Reason: "test", Time: time.Now()})
	}
}

// restartByHand simulates the operator who is asked to restart a node without a BMC.
func (p *operatorProcess) restartByHand(node string) {
	if p.restarted[node] {
		return
	}
	p.restarted[node] = true

	for i, action := range []power.Action{power.ActionOff, power.ActionOn} {
		time.AfterFunc(time.Duration(i+1)*7*time.Second, func() {
			// This fails after the command's end.
			_ = p.model.cluster.Power().Do(fakes.AllowUnsafe(p.ctx), p.model.findNode(node).bmc(), action)
		})
	}
}

func (p *operatorProcess) beforeCall(c fakes.Call) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	isRefused := p.fault.kind == refuse && p.step != "" && c.By.Step == p.step
	if p.dead || isRefused {
		p.fired = true
		return errInjected
	}

	for _, n := range p.model.nodes {
		if c.Op == fakes.Exec && c.Host == n.node && n.refusesLogin() {
			return lifecycle.Unauthenticated.Errorf("%s refuses the login", n.node)
		}
	}
	return nil
}

func (p *operatorProcess) afterCall(c fakes.Call) error {
	if !c.Writes && c.Op != fakes.PowerState {
		return nil
	}

	masters, storage := p.model.cluster.FailureTolerance()
	n, _ := p.model.cluster.Kubernetes().Node(c.By.Target)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lowest = min(p.lowest, masters, storage)
	if takesDown := n.Unschedulable || c.Op == fakes.PowerSet; takesDown && p.takenDown[c.By.Target] == "" {
		p.takenDown[c.By.Target] = c.By.Step
	}

	switch {
	case !c.Writes || p.step == "" || c.By.Step != p.step || p.fired:
	case p.fault.kind == killWithin:
		p.fired, p.dead = true, true
		p.kill()
		return errInjected
	case p.fault.kind == loseReply:
		p.fired = true
		return lifecycle.Unknown.Errorf("injected fault")
	}
	return nil
}

func (m *recoveryModel) newProcess(ctx context.Context, kill func(), r request) *operatorProcess {
	name := m.newName("process")
	controller := m.audit.journals[m.at].Process(name)
	p := &operatorProcess{
		model: m, ctx: ctx, site: m.cluster.Site(), fault: r.fault, kill: func() { controller.Kill(); kill() },
		isBack: map[string]bool{}, isIdle: map[string]bool{}, takenDown: map[string]string{},
		restarted: map[string]bool{},
	}

	site := p.site
	site.Journal = controller
	site.Observer = p.handleEvent
	site.Retention = m.retain
	site.PollInterval = time.Minute
	var ids atomic.Int32
	site.NewID = func() string {
		if m.readJob(r.id).ID == "" {
			return r.id
		}
		return fmt.Sprint(name, "-", ids.Add(1)) // a separate job releases a lock automatically
	}
	site.Timeouts.Boot = r.bootTimeout

	if m.layout.Kubeadm {
		site.Installer = m.cluster.Netboot(m.audit.journals[m.at])
	}
	if m.hasVolumes {
		site.BackupPaths = map[lifecycle.Role][]string{m.role: {keptDir}}
	}
	if m.pinsStore {
		site.BackupStoreID = m.storeID
	}
	if m.otherStore != nil {
		site.Backups = m.otherStore
	}

	p.jobs = job.New(controller, ncn.Kind(site)).With(lifecycle.WithObserver(p.handleEvent))
	return p
}

// readJob returns the zero Status for a job that the controller in use does not have.
func (m *recoveryModel) readJob(id string) job.Status {
	status, _ := job.New(m.audit.journals[m.at]).Get(m.ctx, id)
	return status
}

func (m *nodeModel) stateIn(status job.Status) job.HostState {
	for _, h := range status.Hosts {
		if h.Name == m.node {
			return h.State
		}
	}
	return job.HostRefused
}

// runOperatorCommand runs one process, and then applies the oracle. r is the request that the
// process works on.
func (m *recoveryModel) runOperatorCommand(what string, r request, do func(*operatorProcess) error) error {
	ctx, cancel := context.WithTimeout(m.ctx, 3*day) // a job waits a day for nodes that are out
	defer cancel()
	p := m.newProcess(ctx, cancel, r)
	was := m.readJob(r.id)
	before := [2]nodeView{m.nodes[0].observeNode(), m.nodes[1].observeNode()}

	m.cluster.OnCall(p.beforeCall, p.afterCall)
	err := do(p)
	m.cluster.OnCall(nil, nil)
	if !m.servesAlways {
		m.cluster.ServeBoot(nil)
	}
	time.Sleep(time.Second) // BSS completes the write of a killed process
	if p.dead && p.step == "admit" {
		time.Sleep(time.Minute) // the installer that it has admitted erases the disks
	}

	if p.job != "" && p.job != r.id { // a single-node operation continues with an equal job that is open
		r.id = p.job
		what += ", as " + p.job
		r.decisions = m.sent[r.id].decisions
	}

	m.logCommand(what, p, err)

	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		m.recordViolation("stuck", "the command did not end within three days")
	}
	if p.lowest < 0 {
		m.recordViolation("quorum lost", "etcd or Ceph had too few nodes")
	}
	m.checkClusterInvariants("I21")
	m.checkNodes(p, r, was, before)

	time.Sleep(time.Minute) // so that the next command is newer
	return err
}

func (m *recoveryModel) logCommand(what string, p *operatorProcess, err error) {
	if p.fired {
		what += fmt.Sprintf(", %s %s", p.fault.kind, p.step)
		m.counts["faults: "+string(p.fault.kind)+" a step"]++
	}
	result := strings.ReplaceAll(fmt.Sprint(err), "<nil>", "ok")
	if p.dead && err != nil { // the text depends on which goroutine notices the kill first
		result = "no result"
	}

	m.logf("%s: %s", what, result)
	m.counts["commands"]++
}

// checkNodes applies the oracle to both nodes. was and before are the state before the command.
func (m *recoveryModel) checkNodes(p *operatorProcess, r request, was job.Status, before [2]nodeView) {
	now := m.readJob(r.id)
	for i, n := range m.nodes {
		state := n.stateIn(now)
		isDoneNow := state == job.HostDone && n.stateIn(was) != job.HostDone
		n.checkOtherStoreUnused(before[i])
		n.checkLeftAloneByOldJob(r, was, before[i], p.takenDown[n.node])
		succeeded := isDoneNow && !n.finishedJobs[r.id] && !p.isIdle[n.node]
		wasRefused := state == job.HostRefused || state == job.HostWaiting
		n.checkCommand(r, before[i], succeeded, wasRefused)

		if p.isBack[n.node] && p.dead { // resuming the job will only report this earlier success
			n.finishedJobs[r.id] = true
		}
		if p.isIdle[n.node] {
			m.counts["nodes that a rollback left alone"]++
		}
	}
}

package sim_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// recoveryModel plays a sequence: the cluster, the operator at one of two controllers, and people
// at the node.
type recoveryModel struct {
	sequence
	outcome
	oracle

	t       *testing.T
	ctx     context.Context
	cluster *fakes.Cluster
	machine *fakes.Machine
	audit   *auditJournal
	at      int                // the controller in use
	sent    map[string]request // by job or run
	failed  [2]string          // the last job or run of each controller that can be continued
	serial  int

	hasNewDisks bool
	finished    map[string]bool // runs that were killed in their final steps
}

func newRecoveryModel(t *testing.T, s sequence) *recoveryModel {
	c := fakes.New(fakes.Layout{Release: fakes.CSM12, Masters: 3, Workers: 3, Storage: 4})
	w := &recoveryModel{
		sequence: s, outcome: outcome{counts: map[string]int{}}, t: t, ctx: t.Context(), cluster: c,
		machine: c.Machine(s.node), sent: map[string]request{}, finished: map[string]bool{},
		audit: &auditJournal{
			Journal: c.Journal(), journals: [2]*journal.Memory{c.Journal(), journal.NewMemory()},
			records: map[string][]lifecycle.Record{},
		},
	}
	c.SetStoresForChecks(w.audit, nil)
	c.BreakBootImage(s.images[2].Path + "/" + s.images[2].Version)
	w.oracle = newOracle(s.role)
	w.logf("seed %d: %s, retention %+v", s.seed, s.node, s.retain)
	editFile(0)(w)
	editFile(1)(w)
	editNode(true)(w)
	w.log, w.ran = w.log[:1], []string{w.readNodeFile("/proc/cmdline")}
	return w
}

func (w *recoveryModel) logf(format string, args ...any) {
	w.log = append(w.log, fmt.Sprintf(format, args...))
}

func (w *recoveryModel) newName(prefix string) string {
	w.serial++
	return fmt.Sprint(prefix, "-", w.serial)
}

// actManually does what a person does without this module.
func (w *recoveryModel) actManually(what string, destroysDisks bool, do func()) {
	w.logf("%s", what)
	do()
	time.Sleep(time.Minute)
	w.cluster.RunDueTimers()
	w.checkNothingDestroyed(func(v fileVersion) bool { return destroysDisks || v.onErasedNode })
}

func editFile(i int) action {
	return func(w *recoveryModel) {
		if !w.machine.IsUp() {
			return
		}
		f, text := w.files[i], w.newName("text")
		w.actManually("write "+text+" to "+f.path, false, func() {
			require.NoError(w.t, w.machine.PutFile(f.path,
				fakes.File{Mode: 0o600, Data: []byte(text), ModTime: time.Now()}))
			f.versions = append(f.versions, fileVersion{text: text, onErasedNode: w.isBeingErased()})
		})
	}
}

const siteKey = "example.com/pool"

// editNode sets or removes a label and a taint.
func editNode(sets bool) action {
	return func(w *recoveryModel) {
		if n, ok := w.cluster.Kubernetes().Node(w.node); !ok || !sets && n.Labels[siteKey] == "" {
			return
		}
		if w.label = ""; sets {
			w.label = w.newName("pool")
		}
		w.actManually(fmt.Sprintf("set the label and the taint to %q", w.label), false, func() {
			w.cluster.Kubernetes().ChangeNode(w.node, func(n *kube.Node) {
				delete(n.Labels, siteKey)
				n.Taints = slices.DeleteFunc(n.Taints, func(t kube.Taint) bool { return t.Key == siteKey })
				if sets {
					n.Labels[siteKey] = w.label
					n.Taints = append(n.Taints, kube.Taint{Key: siteKey, Value: w.label, Effect: "PreferNoSchedule"})
				}
			})
		})
	}
}

func (w *recoveryModel) pressPower(actions ...power.Action) {
	for _, a := range actions {
		require.NoError(w.t, w.cluster.Power().Do(w.ctx, power.BMC{Host: w.machine.BMC()}, a))
		time.Sleep(10 * time.Minute)
		w.cluster.RunDueTimers()
	}
}

func powerAction(actions ...power.Action) action {
	return func(w *recoveryModel) {
		w.actManually(fmt.Sprint("press ", actions), false, func() { w.pressPower(actions...) })
	}
}

func passTime(d time.Duration) action {
	return func(w *recoveryModel) { w.actManually(fmt.Sprint("wait ", d), false, func() { time.Sleep(d) }) }
}

func (w *recoveryModel) replaceDisks() {
	w.actManually("replace the disks", true, func() {
		w.pressPower(power.ActionOff)
		require.NoError(w.t, w.machine.ReplaceDisks())
		w.hasNewDisks = true
	})
}

func (w *recoveryModel) replaceBoard() {
	w.actManually("replace the board", false, func() {
		w.pressPower(power.ActionOff)
		w.machine.ReplaceBoard()
		w.pressPower(power.ActionOn)
	})
}

func (w *recoveryModel) switchJournal() {
	w.actManually("go to the other controller", false, func() { w.at = 1 - w.at })
}

func (w *recoveryModel) pruneJournal() {
	w.actManually("prune the journal", false, func() { require.NoError(w.t, w.audit.pruneRuns(w.ctx, w.at)) })
}

// auditJournal shows the cluster's checks all runs: those of both controllers, and pruned ones.
type auditJournal struct {
	lifecycle.Journal
	journals [2]*journal.Memory
	heads    []lifecycle.RunSummary // of pruned runs
	records  map[string][]lifecycle.Record
}

func (a *auditJournal) pruneRuns(ctx context.Context, at int) error {
	heads, err := a.journals[at].Find(ctx, lifecycle.Query{})
	if err != nil {
		return err
	}
	before := map[string][]lifecycle.Record{}
	for _, h := range heads {
		if before[h.Run], err = a.journals[at].Records(ctx, h.Run); err != nil {
			return err
		}
	}
	removed, err := lifecycle.Prune(ctx, a.journals[at], time.Now())
	for _, h := range heads {
		if slices.Contains(removed, h.Run) {
			a.heads, a.records[h.Run] = append(a.heads, h), before[h.Run]
		}
	}
	return err
}

func (a *auditJournal) Find(ctx context.Context, q lifecycle.Query) ([]lifecycle.RunSummary, error) {
	first, err := a.journals[0].Find(ctx, q)
	second, err2 := a.journals[1].Find(ctx, q)
	return slices.Concat(first, second, a.heads), errors.Join(err, err2)
}

func (a *auditJournal) Records(ctx context.Context, run string) ([]lifecycle.Record, error) {
	if records, ok := a.records[run]; ok {
		return records, nil
	}
	if records, err := a.journals[0].Records(ctx, run); err == nil {
		return records, nil
	}
	return a.journals[1].Records(ctx, run)
}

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
	kind faultKind
	at   float64 // position in the plan, from 0 to 1
}

// operatorProcess is one command of the operator.
type operatorProcess struct {
	ctx  context.Context
	site *ncn.Site
	jobs *job.Service
	kill func()

	mu     sync.Mutex
	fault  fault
	step   string // that the fault hits
	fired  bool
	dead   bool
	isBack bool // the run has seen the node back in service, or has completed a restore
	lowest int  // tolerance of etcd and Ceph
}

var errInjected = lifecycle.Denied.Errorf("injected fault")

func (p *operatorProcess) handleEvent(e lifecycle.Event) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.fault.kind != "" && p.step == "" && e.Step != "" && e.Index > int(p.fault.at*float64(e.Total)) {
		p.step = e.Step
	}
	hasEnded := e.Type == lifecycle.EventResult
	p.isBack = p.isBack || hasEnded && e.Step == "wait-healthy" && e.Outcome == lifecycle.OutcomeDone
	isRestored := e.Operation == string(ncn.OpRestore) && e.Index == e.Total && e.Outcome != lifecycle.OutcomeFailed
	p.isBack = p.isBack || hasEnded && isRestored
	switch {
	case p.step == "" || e.Step != p.step || p.fired:
	case p.fault.kind == killBefore, p.fault.kind == killWithin && hasEnded:
		p.fired, p.dead = true, true
		p.kill()
	case p.fault.kind == cancelAfter && hasEnded:
		p.fired = true
		_ = p.site.Journal.Signal(p.ctx, e.Run, // fails after the last step
			lifecycle.Request{Action: lifecycle.ActionCancel, Actor: "operator", Reason: "test", Time: time.Now()})
	}
}

func (p *operatorProcess) beforeCall(c fakes.Call) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dead || p.fault.kind == refuse && p.step != "" && c.By.Step == p.step {
		p.fired = true
		return errInjected
	}
	return nil
}

func (p *operatorProcess) afterCall(c fakes.Call, tolerance func() (int, int)) error {
	if !c.Writes && c.Op != fakes.PowerState {
		return nil
	}
	masters, storage := tolerance()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lowest = min(p.lowest, masters, storage)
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

// runOperatorCommand runs one process, and then applies the oracle. r is the request that the
// process works on.
func (w *recoveryModel) runOperatorCommand(what string, r request, do func(*operatorProcess) error) error {
	ctx, cancel := context.WithTimeout(w.ctx, day)
	defer cancel()
	controller := w.audit.journals[w.at].Controller(w.newName("process"))
	p := &operatorProcess{
		ctx: ctx, site: w.cluster.Site(), fault: r.fault, kill: func() { controller.Kill(); cancel() },
	}
	p.site.Journal, p.site.Observer, p.site.Retention, p.site.PollInterval = controller, p.handleEvent,
		w.retain, time.Minute
	p.site.NewID = func() string { return r.id }
	p.jobs = job.New(controller, ncn.Kind(p.site)).With(lifecycle.WithObserver(p.handleEvent))

	before := w.observeNode()
	w.cluster.OnCall(p.beforeCall, func(c fakes.Call) error { return p.afterCall(c, w.cluster.FailureTolerance) })
	err := do(p)
	w.cluster.OnCall(nil, nil)

	if p.fired {
		what += fmt.Sprintf(", %s %s", p.fault.kind, p.step)
		w.counts["faults: "+string(p.fault.kind)+" a step"]++
	}
	w.logf("%s: %v", what, strings.ReplaceAll(fmt.Sprint(err), "<nil>", "ok"))
	w.counts["commands"]++
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		w.recordViolation("stuck", "the command did not end within a day")
	}
	if p.lowest < 0 {
		w.recordViolation("quorum lost", "etcd or Ceph had too few nodes")
	}
	w.checkCommand(r, before, err == nil && !w.finished[r.id], lifecycle.StateOf(err) == lifecycle.StateRefused)
	w.finished[r.id] = w.finished[r.id] || p.isBack && p.dead // its resume tells of an earlier success
	time.Sleep(time.Minute)
	return err
}

// request is an operation that the operator wants, and the operator's answers to refusals.
type request struct {
	op    ncn.Op
	image *bss.Image
	asJob bool
	fault fault

	consents    bool // to the rebuild of an unreachable node
	cancelsOpen bool // cancels an open run that is in the way, instead of continuing it
	guess       int  // if not 0, selects a candidate without looking at its files

	id           string
	at           int // the controller
	unreachable  bool
	destroysOSDs bool
	chosen       [2]string // checksums of the files in backup
	backup       string
	docs         string
}

var verbOf = map[ncn.Op]func(context.Context, ncn.Host, ...ncn.Option) error{
	ncn.OpRebuild: ncn.Rebuild, ncn.OpRollback: ncn.Rollback, ncn.OpBackup: ncn.Backup, ncn.OpRestore: ncn.Restore,
	ncn.OpPreRebuild: ncn.PreRebuild, ncn.OpDrain: ncn.Drain, ncn.OpPrepareEtcd: ncn.PrepareEtcd, ncn.OpWipe: ncn.Wipe,
	ncn.OpReboot: ncn.Reboot, ncn.OpPostRebuild: ncn.PostRebuild, ncn.OpPostRebuildKube: ncn.PostRebuildKube,
	ncn.OpDisarm: ncn.Disarm, ncn.OpUncordon: ncn.Uncordon,
	ncn.OpPowerOn: ncn.PowerOn, ncn.OpPowerOff: ncn.PowerOff, ncn.OpPowerCycle: ncn.PowerCycle,
}

func (r request) isReinstall() bool { return r.op == ncn.OpRebuild || r.op == ncn.OpRollback }

func (r request) String() string {
	words := []string{string(r.op)}
	if r.image != nil {
		words = append(words, "--image="+r.image.Path+"/"+r.image.Version)
	}
	if r.unreachable {
		words = append(words, "--unreachable")
	}
	if r.destroysOSDs {
		words = append(words, "--destroy-osds")
	}
	if r.backup != "" {
		words = append(words, "--backup="+r.backup)
	}
	if r.docs != "" {
		words = append(words, "--docs=docs-csm.rpm")
	}
	return strings.Join(words, " ") + " (" + r.id + ")"
}

func (r request) sendTo(w *recoveryModel) { _, _ = w.sendUntilAnswered(r) }

// sendUntilAnswered sends a request, and sends it again with the answer to each typed refusal.
func (w *recoveryModel) sendUntilAnswered(r request) (answered request, err error) {
	hasEndedOpen := false
	for {
		r.id = w.newName(map[bool]string{false: "run", true: "job"}[r.asJob])
		r.at = w.at
		w.sent[r.id] = r
		err = w.runOperatorCommand(r.String(), r, func(p *operatorProcess) error { return w.runRequest(p, r) })
		_, isUnreachable := errors.AsType[*ncn.UnreachableError](err)
		choice, needsChoice := errors.AsType[*ncn.BackupChoiceError](err)
		locked, isLocked := errors.AsType[*lifecycle.LockedError](err)
		switch {
		case w.rule != "":
			return r, err
		case isUnreachable && r.isReinstall() && r.consents && !r.unreachable:
			r.unreachable = true
			w.counts["refusals that ask for consent"]++
		case needsChoice && len(choice.Candidates) == 0: // a storage node without a backup
			return r, err
		case needsChoice && r.backup == "" && r.op != ncn.OpReboot:
			r.backup, r.chosen = w.chooseBackup(choice.Candidates, r.guess)
			w.counts["refusals that ask for a backup"]++
		case errors.Is(err, lifecycle.Precondition) && lifecycle.StateOf(err) == lifecycle.StateRefused &&
			w.node == "ncn-m001" && r.backup == "none" && r.docs == "": // its only copy of docs-csm is lost
			r.docs = filepath.Join(w.t.TempDir(), "docs-csm.rpm")
			require.NoError(w.t, os.WriteFile(r.docs, fakes.BuildEmptyRPM("docs-csm", "1.6.0", "1", "noarch"), 0o600))
			w.counts["refusals that ask for docs-csm"]++
		case isLocked && r.consents && !hasEndedOpen && locked.Run != "":
			hasEndedOpen = true
			w.clearLock(locked, r.cancelsOpen)
		default:
			if err != nil && (r.asJob || lifecycle.StateOf(err) != lifecycle.StateRefused) {
				w.failed[w.at] = r.id
			}
			return r, err
		}
	}
}

func (w *recoveryModel) runRequest(p *operatorProcess, r request) error {
	if r.asJob {
		return p.jobs.Run(p.ctx, ncn.Spec{
			Op: r.op, Hosts: []string{w.node}, Role: ncn.Role(w.role), Image: r.image,
			Unreachable: r.unreachable, DestroyOSDs: r.destroysOSDs, Backup: r.backup, Docs: r.docs,
		}, job.WithID(r.id))
	}
	opts := []ncn.Option{ncn.Role(w.role)}
	if r.image != nil {
		opts = append(opts, ncn.Image(r.image.Path, r.image.Version))
	}
	if r.unreachable {
		opts = append(opts, ncn.Unreachable())
	}
	if r.destroysOSDs {
		opts = append(opts, ncn.DestroyOSDs())
	}
	if r.backup != "" {
		opts = append(opts, ncn.FromBackup(r.backup))
	}
	if r.docs != "" {
		opts = append(opts, ncn.DocsPackage(r.docs))
	}
	return verbOf[r.op](p.ctx, p.site.Host(w.node), opts...)
}

func (w *recoveryModel) continueLast() {
	if id := w.failed[w.at]; id != "" {
		w.finishOpenRun(id, false)
	}
}

// clearLock ends the run that is in the way, at its controller. An operator who cancels takes the
// journal of the other controller for lost, and deletes the run's Lease as the refusal says.
func (w *recoveryModel) clearLock(locked *lifecycle.LockedError, cancels bool) {
	id, _, _ := strings.Cut(locked.Run, "-ncn-") // the job of a host's run
	switch {
	case w.sent[id].at == w.at:
		w.finishOpenRun(id, cancels)
	case cancels:
		w.actManually("delete the Lease", false, func() {
			require.NoError(w.t, kube.Unlock(w.ctx, w.cluster.Kube(), locked.Resource, locked.Run))
		})
	default:
		w.switchJournal()
		w.finishOpenRun(id, false)
		w.switchJournal()
	}
}

// finishOpenRun continues or cancels a job, hours after its interruption.
func (w *recoveryModel) finishOpenRun(id string, cancels bool) {
	time.Sleep(2 * time.Hour)
	r, what := w.sent[id], "continue "+id
	if r.fault = (fault{}); cancels {
		r, what = request{}, "cancel "+id
	}
	err := w.runOperatorCommand(what, r, func(p *operatorProcess) (err error) {
		if cancels {
			err = p.jobs.Cancel(p.ctx, id, "test")
		} else {
			err = p.jobs.Continue(p.ctx, id)
		}
		if err != nil {
			return err
		}
		return p.jobs.Drive(p.ctx, id)
	})
	if err == nil && !cancels {
		w.counts["continued to the end"]++
	}
}

// rebootPeer asks for the reboot of another node of the role, which the cluster may not be able to
// spare.
func (w *recoveryModel) rebootPeer() {
	peer := w.node[:len(w.node)-1] + "3"
	_ = w.runOperatorCommand("reboot "+peer, request{id: w.newName("run")}, func(p *operatorProcess) error {
		return ncn.Reboot(p.ctx, p.site.Host(peer))
	})
}

// recoverNode sends the last rebuild, which must succeed.
func (w *recoveryModel) recoverNode(r request) {
	time.Sleep(time.Hour)
	w.actManually("-- the last rebuild --", false, func() {})
	if w.role == lifecycle.Storage && !w.prepareStorage(&r) {
		w.counts["storage nodes that a person left without files and without a backup"]++
		return
	}
	answered, err := w.sendUntilAnswered(r)
	if err != nil {
		w.recordViolation("stuck", "the last rebuild failed")
	}
	w.counts["sequences"]++
	if answered.backup != "" {
		w.counts["sequences whose last rebuild asks for a backup"]++
	}
	if answered.unreachable {
		w.counts["sequences whose last rebuild asks for consent"]++
	}
	for _, b := range w.cluster.Check() {
		w.recordViolation(b.Invariant, "%s", b.Detail)
	}
}

// prepareStorage does what docs/recovery.md asks of the operator for a storage node, and reports
// whether the node can be rebuilt. Ceph needs the node's files, from its disks or from a backup.
// An image in boot-images partitions disks only if it may destroy the OSDs too.
func (w *recoveryModel) prepareStorage(r *request) bool {
	hasTables := false
	w.machine.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		hasTables = disks[0].Signature != ""
		return disks
	})
	if w.hasNewDisks && len(w.usableBackups()) == 0 {
		return false
	}
	switch {
	case hasTables || r.image.Path != "boot-images":
	case w.machine.IsUp():
		r.image = &bss.Image{Path: "ncn-images/ceph", Version: "0.1.110"}
	default:
		r.destroysOSDs = true
	}
	return true
}

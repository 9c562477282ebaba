package sim_test

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/disks"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// request is an operation that the operator wants, and the operator's answers to refusals.
type request struct {
	op          ncn.Op
	image       *ncn.ImageRef
	asJob       bool
	withPeer    bool // the job has both nodes
	peerIsFirst bool
	isLast      bool // the rebuild that ends the sequence
	fault       fault
	bootTimeout time.Duration // of the first process; 0 means the default

	consents    bool // to the rebuild of an unreachable node
	repairs     bool // tries the advice that loses nothing first
	hesitates   bool // answers the first refusal after a month
	cancelsOpen bool // cancels an open run that is in the way, instead of continuing it
	guess       int  // if not 0, selects a candidate without looking at its files

	id        string
	at        int // index of the controller
	hosts     []string
	decisions [2]decision // by node
	docs      string

	hasRebuildOpenElsewhere bool // at the other controller
	wasArmed                bool // the storage node, which the final steps of a failed run disarm
}

var operationOf = map[ncn.Op]func(context.Context, ncn.Host, ...ncn.Option) error{
	ncn.OpRebuild: ncn.Rebuild, ncn.OpRollback: ncn.Rollback, ncn.OpBackup: ncn.Backup, ncn.OpRestore: ncn.Restore,
	ncn.OpPreRebuild: ncn.PreRebuild, ncn.OpDrain: ncn.Drain, ncn.OpPrepareEtcd: ncn.PrepareEtcd, ncn.OpWipe: ncn.Wipe,
	ncn.OpReboot: ncn.Reboot, ncn.OpPostRebuild: ncn.PostRebuild, ncn.OpPostRebuildKube: ncn.PostRebuildKube,
	ncn.OpDisarm: ncn.Disarm, ncn.OpUncordon: ncn.Uncordon,
	ncn.OpPowerOn: ncn.PowerOn, ncn.OpPowerOff: ncn.PowerOff, ncn.OpPowerCycle: ncn.PowerCycle,
}

func (r request) isReinstall() bool { return r.op == ncn.OpRebuild || r.op == ncn.OpRollback }

// describe formats the request like a command line, for the log.
func (m *recoveryModel) describe(r request) string {
	words := append([]string{string(r.op)}, r.hosts...)
	if r.image != nil {
		words = append(words, "--image="+r.image.Path+"/"+r.image.Version)
	}
	if r.bootTimeout != 0 {
		words = append(words, "--boot-timeout="+r.bootTimeout.String())
	}

	for i, d := range r.decisions {
		if d.unreachable {
			words = append(words, "--unreachable="+m.hosts[i])
		}
		for _, loss := range slices.Sorted(maps.Keys(d.accepted)) {
			words = append(words, "--accept="+m.hosts[i]+":"+loss+"="+d.accepted[loss].reason)
		}
		if d.disk != "" {
			words = append(words, "--disk="+m.hosts[i]+"="+d.disk)
		}
		if d.backup != "" {
			words = append(words, "--backup="+m.hosts[i]+"="+d.backup)
		}
	}

	if r.docs != "" {
		words = append(words, "--docs=docs-csm.rpm")
	}
	return strings.Join(words, " ") + " (" + r.id + ")"
}

func (r request) sendTo(m *nodeModel) { _, _ = m.sendUntilAnswered(r) }

func (m *nodeModel) sendUntilAnswered(r request) (request, error) {
	r.hosts = []string{m.node}
	if r.withPeer {
		r.asJob = true
		r.hosts = append(r.hosts, m.peer().node)
		m.counts["jobs of two nodes"]++
	}
	if r.peerIsFirst {
		slices.Reverse(r.hosts)
	}

	return m.answerRefusals(m.submitJob(r))
}

// submitJob sends a request as a new job, or as a single-node operation.
func (m *recoveryModel) submitJob(r request) (request, error) {
	prefix := "run"
	if r.asJob {
		prefix = "job"
	}
	r.id = m.newName(prefix)
	r.at = m.at

	for i, n := range m.nodes {
		n.noteState(&r.decisions[i])
		for _, loss := range slices.Sorted(maps.Keys(r.decisions[i].accepted)) { // a new job accepts again
			m.accept(&r.decisions[i], loss)
		}
	}
	r.hasRebuildOpenElsewhere = r.op == ncn.OpPostRebuildKube && m.hasOpenRebuildAt(1-m.at)
	r.wasArmed = m.isArmedStorageNode(r)
	m.sent[r.id] = r

	return r, m.runOperatorCommand(m.describe(r), r, func(p *operatorProcess) error {
		if r.asJob {
			spec := ncn.Spec{Op: r.op, Hosts: r.hosts, Role: m.role, Image: r.image, Docs: r.docs}
			answers := map[string]ncn.Consent{}
			for i, d := range r.decisions {
				answers[m.hosts[i]] = d.consent()
			}
			return p.jobs.Run(p.ctx, spec.WithConsent(answers), job.WithID(r.id))
		}

		opts := m.operationOptions(r)
		if open, _ := p.jobs.List(p.ctx, job.Filter{Open: true, Host: r.hosts[0]}); len(open) == 0 {
			opts = append(opts, ncn.WithID(r.id)) // as with ncnctl, an operator's command continues no failed job
		}
		return operationOf[r.op](p.ctx, p.site.Host(r.hosts[0]), opts...)
	})
}

func (m *recoveryModel) operationOptions(r request) []ncn.Option {
	d := r.decisions[m.findNode(r.hosts[0]).index]

	opts := []ncn.Option{m.role}
	if r.image != nil {
		opts = append(opts, ncn.Image(r.image.Path, r.image.Version))
	}
	if d.unreachable {
		opts = append(opts, ncn.Unreachable())
	}
	for loss, a := range d.accepted {
		opts = append(opts, ncn.Accept(loss, a.reason))
	}
	if d.disk != "" {
		opts = append(opts, ncn.EraseDisks(d.disk))
	}
	if d.backup != "" {
		opts = append(opts, ncn.FromBackup(d.backup))
	}
	if r.docs != "" {
		opts = append(opts, ncn.Spec{Docs: r.docs})
	}
	return opts
}

func (m *recoveryModel) findNode(name string) *nodeModel {
	return m.nodes[slices.Index(m.hosts[:], name)]
}

// tryAgain continues the request's job, or else submits the request again.
func (m *recoveryModel) tryAgain(r request) (request, error) {
	if !r.asJob || m.readJob(r.id).ID == "" {
		return m.submitJob(r)
	}
	return r, m.continueJob(r)
}

func (m *recoveryModel) continueJob(r request) error {
	return m.runOperatorCommand("continue "+r.id, r, func(p *operatorProcess) error {
		if err := p.jobs.Continue(p.ctx, r.id); err != nil {
			return err
		}
		return p.jobs.Execute(p.ctx, r.id)
	})
}

// answerRefusals follows the advice of each refusal and retries, until the request succeeds or a
// refusal repeats.
func (m *recoveryModel) answerRefusals(r request, err error) (request, error) {
	answered := map[string]bool{}
	isFirst := func(refusal, node string) bool {
		if answered[refusal+node] {
			return false
		}
		answered[refusal+node] = true
		m.counts["refusals: "+refusal]++
		return true
	}

	for err != nil && m.rule == "" {
		refusal, needsConsent := errors.AsType[*ncn.ConsentError](err)
		seemsAlive := needsConsent && refusal.Unreachable != nil && refusal.Unreachable.Alive
		atRisk := m.findNodeWithOSDsAtRisk(r, err)
		locked, isLocked := errors.AsType[*lifecycle.LockedError](err)
		isLockedByOther := isLocked && locked.Run != "" && !strings.HasPrefix(locked.Run+"-", r.id+"-")
		interrupted := findInterruptedDisruption(err)
		overtaken := m.findRefusedRebuiltNode(r)
		repaired := m.findNodeWithUnnamedNewDisk(r)
		unidentified := m.findNodeWithUnknownBoard(r)
		isOrWasArmed := func() bool { return r.wasArmed || m.isArmedStorageNode(r) }

		needsDecision := needsConsent || atRisk != nil
		if r.hesitates && needsDecision {
			r.hesitates = false
			m.nodes[0].serveMonth()
		}

		switch {
		case m.otherStore != nil && isFirst("mount the site's store", ""):
			m.otherStore = nil
			r, err = m.tryAgain(r)
		case seemsAlive && r.repairs && isFirst("repair the access", refusal.Node):
			m.findNode(refusal.Node).repairAccess()
			r, err = m.tryAgain(r)
		case atRisk != nil && r.repairs && !atRisk.hasNewDisks && isFirst("turn the storage node on", atRisk.node):
			atRisk.actManually("press on", keepsDisks, func() { atRisk.pressPower(power.ActionOn) })
			r.decisions[atRisk.index] = decision{} // they were for an unreachable node
			delete(answered, answerUnreachable+atRisk.node)
			r, err = atRisk.sendDecision(r)
		case needsConsent && m.findNode(refusal.Node).decide(&r, refusal, isFirst):
			r, err = m.findNode(refusal.Node).sendDecision(r)
		case repaired != nil && isUnmetCondition(err) && isFirst("name the new disk", repaired.node):
			r.decisions[repaired.index].disk = repaired.findSystemDisk()
			r, err = repaired.sendDecision(r)
		case unidentified != nil && isUnmetCondition(err) && isFirst("accept the board", unidentified.node):
			m.accept(&r.decisions[unidentified.index], "board")
			r, err = unidentified.sendDecision(r)
		case m.lacksDocs(r, err) && isFirst("give docs-csm", ""):
			r.docs = filepath.Join(m.t.TempDir(), "docs-csm.rpm")
			require.NoError(m.t, os.WriteFile(r.docs, fakes.BuildEmptyRPM("docs-csm", "1.6.0", "1", "noarch"), 0o600))
			r, err = m.submitJob(r)
		case isLockedByOther && r.consents && isFirst("end the open run", locked.Run):
			m.clearLock(locked, r.cancelsOpen)
			if r.isLast { // the old job would leave a node alone that the open run has rebuilt
				r, err = m.submitJob(r)
				continue
			}
			r, err = m.tryAgain(r)
		case interrupted != "" && r.isLast && isFirst("finish the interrupted disruption", interrupted):
			m.nodes[0].finishAtItsController(interrupted, r.cancelsOpen)
			r, err = m.submitJob(r)
		case isOrWasArmed() && r.consents && isUnmetCondition(err) && isFirst("disarm", ""):
			_, _ = m.submitJob(request{op: ncn.OpDisarm, hosts: m.hosts[:1]})
			r, err = m.tryAgain(r)
		case isOfEqualJob(r, err) && isFirst("make a new plan", ""):
			r, err = m.submitJob(r)
		case m.hasMetFailedEqualJob(r, err) && isFirst("give the request an ID", ""):
			r.asJob = true
			r, err = m.submitJob(r)
		case overtaken != nil && isFirst("skip a node that another job has rebuilt", overtaken.node):
			m.logf("skip %s", overtaken.node)
			require.NoError(m.t, job.New(m.audit.journals[m.at]).Skip(m.ctx, r.id, overtaken.node, "test"))
			err = m.continueJob(r)
		default:
			if r.asJob || lifecycle.StateOf(err) != lifecycle.StateRefused {
				m.failed[m.at] = r.id
			}
			return r, err
		}
	}
	return r, err
}

// findNodeWithUnnamedNewDisk returns an unreachable kubeadm machine with an outdated disk ID, or
// nil.
func (m *recoveryModel) findNodeWithUnnamedNewDisk(r request) *nodeModel {
	for i, n := range m.nodes {
		if d := r.decisions[i]; m.layout.Kubeadm && n.hasNewDisks && d.unreachable && d.disk != n.findSystemDisk() {
			return n
		}
	}
	return nil
}

// findNodeWithUnknownBoard returns an unreachable machine without a BMC whose board no backup may
// name, or nil.
func (m *recoveryModel) findNodeWithUnknownBoard(r request) *nodeModel {
	for i, n := range m.nodes {
		isOfReachableNode := func(prefix string) bool { return len(n.sums[prefix]) > 0 }
		isUnknown := n.hasNewBoard || !slices.ContainsFunc(n.usableBackups(), isOfReachableNode)
		if d := r.decisions[i]; m.layout.NoBMC && isUnknown && d.unreachable && !d.accepts("board") {
			return n
		}
	}
	return nil
}

// findSystemDisk returns the disk ID that an operator would read from the label of the system disk.
func (m *nodeModel) findSystemDisk() string {
	devices := fakeaccess.MachineOf(m.machine).ListDevices("")
	at := slices.IndexFunc(devices, func(d blockdev.Device) bool { return d.Type == "disk" && !disks.HasData(&d) })
	return "serial-" + devices[at].Serial
}

// isArmedStorageNode reports whether a rebuild finds a storage node armed, which it refuses.
func (m *recoveryModel) isArmedStorageNode(r request) bool {
	return r.isReinstall() && m.role == lifecycle.Storage && bss.IsDiskWipeArmed(m.nodes[0].bootParams())
}

// isOfEqualJob reports whether a single-node operation has resumed an equal job, whose plan was
// outdated.
func isOfEqualJob(r request, err error) bool {
	ended, ok := errors.AsType[*lifecycle.StateError](err)
	return ok && ended.Run != "" && ended.Run != r.id && isUnmetCondition(err)
}

// hasMetFailedEqualJob reports whether a request without an ID did not continue the failed job of
// an equal request, because that job needs attention or has been idle for over a day.
func (m *recoveryModel) hasMetFailedEqualJob(r request, err error) bool {
	if r.asJob || m.readJob(r.id).ID != "" {
		return false
	}

	_, isLocked := errors.AsType[*lifecycle.LockedError](err)
	_, isLimited := errors.AsType[*ncn.DisruptionLimitError](err)
	isIdle := lifecycle.KindOf(err) == lifecycle.Conflict && !isLocked && !isLimited
	return isIdle || errors.Is(err, lifecycle.ErrNeedsAttention)
}

// lacksDocs reports whether the only copy of docs-csm may be lost.
func (m *recoveryModel) lacksDocs(r request, err error) bool {
	n := m.nodes[0]
	hasLostFiles := r.decisions[0].backup == ncn.NoFiles || n.hasNewDisks
	return r.isReinstall() && n.node == "ncn-m001" && hasLostFiles && isUnmetCondition(err) &&
		n.stateIn(m.readJob(r.id)) == job.HostRefused
}

// findRefusedRebuiltNode returns a node that the job refuses, and another job has rebuilt, or nil.
func (m *recoveryModel) findRefusedRebuiltNode(r request) *nodeModel {
	status := m.readJob(r.id)
	for _, n := range m.nodes {
		isRefused := status.ID != "" && slices.Contains(r.hosts, n.node) && n.stateIn(status) == job.HostRefused
		if isRefused && r.op.Erases() && n.wasRebuiltByOtherJob(r) {
			return n
		}
	}
	return nil
}

// continueLast continues a job, hours after its interruption. A resumed run that finds its node
// changed advises to continue once more.
func (m *nodeModel) continueLast() {
	id := m.failed[m.at]
	if id == "" {
		return
	}

	time.Sleep(2 * time.Hour) // the operator returns hours later
	r := m.recallRequest(id)
	wasOpen := m.readJob(id).State == lifecycle.StateOpen
	if wasOpen && m.losesLockTable {
		m.deleteLockTable()
	}

	err := m.continueJob(r)
	if wasOpen && isUnmetCondition(err) && m.rule == "" {
		err = m.continueJob(r)
	}
	if _, err = m.answerRefusals(r, err); err == nil {
		m.counts["continued to the end"]++
	}
}

// recallRequest returns the request of a job, for a later process.
func (m *recoveryModel) recallRequest(id string) request {
	r := m.sent[id]
	r.fault = fault{}
	r.bootTimeout = 0
	r.asJob = true
	return r
}

// clearLock ends the open run that has a node's lease in the journal.
func (m *recoveryModel) clearLock(locked *lifecycle.LockedError, cancels bool) {
	id := strings.TrimSuffix(strings.TrimSuffix(locked.Run, "-"+m.hosts[0]), "-"+m.hosts[1]) // the job of a host's run
	m.finishOpenRun(id, cancels)
}

// findInterruptedDisruption returns the open job for whose lock a request was refused, or "".
func findInterruptedDisruption(err error) string {
	refusal, ok := errors.AsType[*ncn.DisruptionLimitError](err)
	if !ok || refusal.Locks[0].State != ncn.LockInterrupted {
		return ""
	}
	return refusal.Locks[0].Job
}

// isBlockingDisruption reports whether a request was refused for the unfinished disruption of this
// node.
func (m *nodeModel) isBlockingDisruption(err error) bool {
	refusal, ok := errors.AsType[*ncn.DisruptionLimitError](err)
	return ok && refusal.Locks[0].Node == m.node
}

// finishAtItsController is finishOpenRun for a job of either journal.
func (m *nodeModel) finishAtItsController(id string, cancels bool) {
	if m.sent[id].at != m.at {
		m.switchJournal()
		defer m.switchJournal()
	}
	m.finishOpenRun(id, cancels)
}

// finishOpenRun continues or cancels a job, hours after its interruption.
func (m *recoveryModel) finishOpenRun(id string, cancels bool) {
	time.Sleep(2 * time.Hour)
	r := m.recallRequest(id)
	if !cancels {
		_ = m.continueJob(r)
		return
	}

	_ = m.runOperatorCommand("cancel "+id, r, func(p *operatorProcess) error {
		if err := p.jobs.Cancel(p.ctx, id, "test"); err != nil {
			return err
		}
		return p.jobs.Execute(p.ctx, id)
	})
}

func isUnmetCondition(err error) bool {
	return errors.Is(err, lifecycle.Precondition) || errors.Is(err, lifecycle.Incomplete)
}

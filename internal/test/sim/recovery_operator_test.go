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
	"github.com/ncnkit/lifecycle/kube"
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
	isLast      bool
	fault       fault
	bootTimeout time.Duration // of the first process; 0 means the default

	consents    bool // to the rebuild of an unreachable node
	repairs     bool // tries the advice that loses nothing first
	hesitates   bool // answers the first refusal after a month
	cancelsOpen bool // cancels an open run that is in the way, instead of continuing it
	guess       int  // if not 0, selects a candidate without looking at its files

	id        string
	at        int // the controller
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

func (w *recoveryModel) describe(r request) string {
	words := append([]string{string(r.op)}, r.hosts...)
	if r.image != nil {
		words = append(words, "--image="+r.image.Path+"/"+r.image.Version)
	}
	if r.bootTimeout != 0 {
		words = append(words, "--boot-timeout="+r.bootTimeout.String())
	}
	for i, d := range r.decisions {
		if d.unreachable {
			words = append(words, "--unreachable="+w.hosts[i])
		}
		for _, loss := range slices.Sorted(maps.Keys(d.accepted)) {
			words = append(words, "--accept="+w.hosts[i]+":"+loss+"="+d.accepted[loss].reason)
		}
		if d.disk != "" {
			words = append(words, "--disk="+w.hosts[i]+"="+d.disk)
		}
		if d.backup != "" {
			words = append(words, "--backup="+w.hosts[i]+"="+d.backup)
		}
	}
	if r.docs != "" {
		words = append(words, "--docs=docs-csm.rpm")
	}
	return strings.Join(words, " ") + " (" + r.id + ")"
}

func (r request) sendTo(w *nodeModel) { _, _ = w.sendUntilAnswered(r) }

func (w *nodeModel) sendUntilAnswered(r request) (request, error) {
	r.hosts = []string{w.node}
	if r.withPeer {
		r.asJob, r.hosts = true, append(r.hosts, w.peer().node)
		w.counts["jobs of two nodes"]++
	}
	if r.peerIsFirst {
		slices.Reverse(r.hosts)
	}
	return w.answerRefusals(w.submitJob(r))
}

// submitJob sends a request as a new job, or as a single-node operation.
func (w *recoveryModel) submitJob(r request) (request, error) {
	r.id, r.at = w.newName(map[bool]string{false: "run", true: "job"}[r.asJob]), w.at
	for i, n := range w.nodes {
		n.noteState(&r.decisions[i])
		for _, loss := range slices.Sorted(maps.Keys(r.decisions[i].accepted)) { // a new job accepts again
			w.accept(&r.decisions[i], loss)
		}
	}
	r.hasRebuildOpenElsewhere = r.op == ncn.OpPostRebuildKube && w.hasOpenRebuildAt(1-w.at)
	r.wasArmed = w.isArmedStorageNode(r)
	w.sent[r.id] = r
	return r, w.runOperatorCommand(w.describe(r), r, func(p *operatorProcess) error {
		if r.asJob {
			spec := ncn.Spec{Op: r.op, Hosts: r.hosts, Role: w.role, Image: r.image, Docs: r.docs}
			answers := map[string]ncn.Consent{}
			for i, d := range r.decisions {
				answers[w.hosts[i]] = d.consent()
			}
			return p.jobs.Run(p.ctx, spec.WithConsent(answers), job.WithID(r.id))
		}
		opts := w.operationOptions(r)
		if open, _ := p.jobs.List(p.ctx, job.Filter{Open: true, Host: r.hosts[0]}); len(open) == 0 {
			opts = append(opts, ncn.WithID(r.id)) // as with ncnctl, an operator's command continues no failed job
		}
		return operationOf[r.op](p.ctx, p.site.Host(r.hosts[0]), opts...)
	})
}

func (w *recoveryModel) operationOptions(r request) []ncn.Option {
	opts, d := []ncn.Option{w.role}, r.decisions[w.findNode(r.hosts[0]).index]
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

func (w *recoveryModel) findNode(name string) *nodeModel {
	return w.nodes[slices.Index(w.hosts[:], name)]
}

// tryAgain continues the request's job, or else submits the request again.
func (w *recoveryModel) tryAgain(r request) (request, error) {
	if !r.asJob || w.readJob(r.id).ID == "" {
		return w.submitJob(r)
	}
	return r, w.continueJob(r)
}

func (w *recoveryModel) continueJob(r request) error {
	return w.runOperatorCommand("continue "+r.id, r, func(p *operatorProcess) error {
		if err := p.jobs.Continue(p.ctx, r.id); err != nil {
			return err
		}
		return p.jobs.Execute(p.ctx, r.id)
	})
}

// answerRefusals answers each refusal as it advises, and each only once.
func (w *recoveryModel) answerRefusals(r request, err error) (request, error) {
	answered := map[string]bool{}
	isFirst := func(refusal, node string) bool {
		if answered[refusal+node] {
			return false
		}
		answered[refusal+node] = true
		w.counts["refusals: "+refusal]++
		return true
	}
	for err != nil && w.rule == "" {
		refusal, needsConsent := errors.AsType[*ncn.ConsentError](err)
		seemsAlive := needsConsent && refusal.Unreachable != nil && refusal.Unreachable.Alive
		atRisk := w.findNodeWithOSDsAtRisk(r, err)
		locked, isLocked := errors.AsType[*lifecycle.LockedError](err)
		interrupted := findInterruptedDisruption(err)
		overtaken, repaired := w.findRefusedRebuiltNode(r), w.findNodeWithUnnamedNewDisk(r)
		unidentified := w.findNodeWithUnknownBoard(r)
		if r.hesitates && (needsConsent || atRisk != nil) {
			r.hesitates = false
			w.nodes[0].serveMonth()
		}
		switch {
		case w.otherStore != nil && isFirst("mount the site's store", ""):
			w.otherStore = nil
			r, err = w.tryAgain(r)
		case seemsAlive && r.repairs && isFirst("repair the access", refusal.Node):
			w.findNode(refusal.Node).repairAccess()
			r, err = w.tryAgain(r)
		case atRisk != nil && r.repairs && !atRisk.hasNewDisks && isFirst("turn the storage node on", atRisk.node):
			atRisk.actManually("press on", false, func() { atRisk.pressPower(power.ActionOn) })
			r.decisions[atRisk.index] = decision{} // they were for an unreachable node
			delete(answered, answerUnreachable+atRisk.node)
			r, err = atRisk.sendDecision(r)
		case needsConsent && w.findNode(refusal.Node).decide(&r, refusal, isFirst):
			r, err = w.findNode(refusal.Node).sendDecision(r)
		case repaired != nil && isUnmetCondition(err) && isFirst("name the new disk", repaired.node):
			r.decisions[repaired.index].disk = repaired.findSystemDisk()
			r, err = repaired.sendDecision(r)
		case unidentified != nil && isUnmetCondition(err) &&
			isFirst("accept the board", unidentified.node):
			w.accept(&r.decisions[unidentified.index], "board")
			r, err = unidentified.sendDecision(r)
		case w.lacksDocs(r, err) && isFirst("give docs-csm", ""):
			r.docs = filepath.Join(w.t.TempDir(), "docs-csm.rpm")
			require.NoError(w.t, os.WriteFile(r.docs, fakes.BuildEmptyRPM("docs-csm", "1.6.0", "1", "noarch"), 0o600))
			r, err = w.submitJob(r)
		case isLocked && r.consents && locked.Run != "" && !strings.HasPrefix(locked.Run+"-", r.id+"-") &&
			isFirst("end the open run", locked.Run):
			w.clearLock(locked, r.cancelsOpen)
			if r.isLast { // the old job would leave a node alone that the open run has rebuilt
				r, err = w.submitJob(r)
				continue
			}
			r, err = w.tryAgain(r)
		case interrupted != "" && r.isLast && isFirst("finish the interrupted disruption", interrupted):
			w.nodes[0].finishAtItsController(interrupted, r.cancelsOpen)
			r, err = w.submitJob(r)
		case (r.wasArmed || w.isArmedStorageNode(r)) && r.consents && isUnmetCondition(err) && isFirst("disarm", ""):
			_, _ = w.submitJob(request{op: ncn.OpDisarm, hosts: w.hosts[:1]})
			r, err = w.tryAgain(r)
		case isOfEqualJob(r, err) && isFirst("make a new plan", ""):
			r, err = w.submitJob(r)
		case w.hasMetFailedEqualJob(r, err) && isFirst("give the request an ID", ""):
			r.asJob = true
			r, err = w.submitJob(r)
		case overtaken != nil && isFirst("skip a node that another job has rebuilt", overtaken.node):
			w.logf("skip %s", overtaken.node)
			require.NoError(w.t, job.New(w.audit.journals[w.at]).Skip(w.ctx, r.id, overtaken.node, "test"))
			err = w.continueJob(r)
		default:
			if r.asJob || lifecycle.StateOf(err) != lifecycle.StateRefused {
				w.failed[w.at] = r.id
			}
			return r, err
		}
	}
	return r, err
}

// findNodeWithUnnamedNewDisk returns an unreachable kubeadm machine with an outdated disk ID, or
// nil.
func (w *recoveryModel) findNodeWithUnnamedNewDisk(r request) *nodeModel {
	for i, n := range w.nodes {
		if d := r.decisions[i]; w.layout.Kubeadm && n.hasNewDisks && d.unreachable && d.disk != n.findSystemDisk() {
			return n
		}
	}
	return nil
}

// findNodeWithUnknownBoard returns an unreachable machine without a BMC whose board no backup may
// name, or nil.
func (w *recoveryModel) findNodeWithUnknownBoard(r request) *nodeModel {
	for i, n := range w.nodes {
		isOfReachableNode := func(prefix string) bool { return len(n.sums[prefix]) > 0 }
		isUnknown := n.hasNewBoard || !slices.ContainsFunc(n.usableBackups(), isOfReachableNode)
		if d := r.decisions[i]; w.layout.NoBMC && isUnknown && d.unreachable && !d.accepts("board") {
			return n
		}
	}
	return nil
}

// findSystemDisk is an operator who reads the label on the disk of a kubeadm machine.
func (w *nodeModel) findSystemDisk() string {
	devices := fakeaccess.MachineOf(w.machine).ListDevices("")
	at := slices.IndexFunc(devices, func(d blockdev.Device) bool { return d.Type == "disk" && !disks.HasData(&d) })
	return "serial-" + devices[at].Serial
}

// isArmedStorageNode reports whether a rebuild finds a storage node armed, which it refuses.
func (w *recoveryModel) isArmedStorageNode(r request) bool {
	return r.isReinstall() && w.role == lifecycle.Storage && bss.IsDiskWipeArmed(w.nodes[0].bootParams())
}

// isOfEqualJob reports whether a single-node operation has resumed an equal job, whose plan was
// outdated.
func isOfEqualJob(r request, err error) bool {
	ended, ok := errors.AsType[*lifecycle.StateError](err)
	return ok && ended.Run != "" && ended.Run != r.id && isUnmetCondition(err)
}

// hasMetFailedEqualJob reports whether a request without an ID did not continue the failed job of
// an equal request, because that job needs attention or has been idle for over a day.
func (w *recoveryModel) hasMetFailedEqualJob(r request, err error) bool {
	if r.asJob || w.readJob(r.id).ID != "" {
		return false
	}
	_, isLocked := errors.AsType[*lifecycle.LockedError](err)
	_, isLimited := errors.AsType[*ncn.DisruptionLimitError](err)
	isIdle := lifecycle.KindOf(err) == lifecycle.Conflict && !isLocked && !isLimited
	return isIdle || errors.Is(err, lifecycle.ErrNeedsAttention)
}

// lacksDocs reports whether the only copy of docs-csm may be lost.
func (w *recoveryModel) lacksDocs(r request, err error) bool {
	n := w.nodes[0]
	hasLostFiles := r.decisions[0].backup == ncn.NoFiles || n.hasNewDisks
	return r.isReinstall() && n.node == "ncn-m001" && hasLostFiles && isUnmetCondition(err) &&
		n.stateIn(w.readJob(r.id)) == job.HostRefused
}

// findRefusedRebuiltNode returns a node that the job refuses, and another job has rebuilt, or nil.
func (w *recoveryModel) findRefusedRebuiltNode(r request) *nodeModel {
	status := w.readJob(r.id)
	for _, n := range w.nodes {
		isRefused := status.ID != "" && slices.Contains(r.hosts, n.node) && n.stateIn(status) == job.HostRefused
		if isRefused && r.op.Erases() && n.wasRebuiltByOtherJob(r) {
			return n
		}
	}
	return nil
}

// continueLast continues a job, hours after its interruption. A resumed run that finds its node
// changed advises to continue once more.
func (w *nodeModel) continueLast() {
	id := w.failed[w.at]
	if id == "" {
		return
	}
	time.Sleep(2 * time.Hour)
	r, wasOpen := w.recallRequest(id), w.readJob(id).State == lifecycle.StateOpen
	if wasOpen && w.losesLockTable {
		w.deleteLockTable()
	}
	err := w.continueJob(r)
	if wasOpen && isUnmetCondition(err) && w.rule == "" {
		err = w.continueJob(r)
	}
	if _, err = w.answerRefusals(r, err); err == nil {
		w.counts["continued to the end"]++
	}
}

// recallRequest returns the request of a job, for a later process.
func (w *recoveryModel) recallRequest(id string) request {
	r := w.sent[id]
	r.fault, r.bootTimeout, r.asJob = fault{}, 0, true
	return r
}

// clearLock ends the open run that has a node's lease in the journal.
func (w *recoveryModel) clearLock(locked *lifecycle.LockedError, cancels bool) {
	id := strings.TrimSuffix(strings.TrimSuffix(locked.Run, "-"+w.hosts[0]), "-"+w.hosts[1]) // the job of a host's run
	w.finishOpenRun(id, cancels)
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
func (w *nodeModel) isBlockingDisruption(err error) bool {
	refusal, ok := errors.AsType[*ncn.DisruptionLimitError](err)
	return ok && refusal.Locks[0].Node == w.node
}

// finishAtItsController is finishOpenRun for a job of either journal.
func (w *nodeModel) finishAtItsController(id string, cancels bool) {
	if w.sent[id].at != w.at {
		w.switchJournal()
		defer w.switchJournal()
	}
	w.finishOpenRun(id, cancels)
}

// finishOpenRun continues or cancels a job, hours after its interruption.
func (w *recoveryModel) finishOpenRun(id string, cancels bool) {
	time.Sleep(2 * time.Hour)
	r := w.recallRequest(id)
	if !cancels {
		_ = w.continueJob(r)
		return
	}
	_ = w.runOperatorCommand("cancel "+id, r, func(p *operatorProcess) error {
		if err := p.jobs.Cancel(p.ctx, id, "test"); err != nil {
			return err
		}
		return p.jobs.Execute(p.ctx, id)
	})
}

// recoverNodes rebuilds the sequence's node, and its peer if that is not in service. The node that
// is out of service goes first.
func (w *recoveryModel) recoverNodes(r request) {
	time.Sleep(time.Hour)
	w.logf("-- the last rebuild --")
	w.otherStore = nil
	main, peer := w.nodes[0], w.nodes[1]
	if w.layout.Kubeadm {
		main.machine.BreakInstaller("")
	}
	if peer.refusesLogin() {
		peer.repairAccess()
	}
	isPeerBack := peer.isServing() && peer.observeNode().isReachable
	if !isPeerBack && main.refusesLogin() {
		main.repairAccess()
	}
	if isPeerBack || peer.recoverNode(r) {
		main.recoverNode(r)
	}
	w.counts["sequences"]++
	w.checkClusterInvariants("")
}

// recoverNode sends the last rebuild, and reports whether the node is back. A rebuild that fails
// without one of the known causes breaks a rule.
func (w *nodeModel) recoverNode(r request) bool {
	w.adaptToBlankDisks(&r)
	answered, err := w.sendUntilAnswered(r)
	if err != nil && w.peer().continueCordoningJob() {
		answered, err = w.sendUntilAnswered(r)
	}
	// A job has failed at the peer meanwhile, or has ended before its last steps there.
	if err != nil && w.index == 0 && (!w.peer().isServing() || w.peer().isBlockingDisruption(err)) {
		if !w.peer().recoverNode(r) {
			return false
		}
		answered, err = w.sendUntilAnswered(r)
	}
	d := answered.decisions[w.index]
	refusal, needsConsent := errors.AsType[*ncn.ConsentError](err)
	hasNoChoice := needsConsent && refusal.Backup != nil && len(refusal.Backup.Candidates) == 0
	lacksNetwork := w.node == "ncn-m001" && w.machine.IsUp() && w.readNodeFile(siteNetworkFile) == ""
	switch hasNoBackup := w.role == lifecycle.Storage && len(w.usableBackups()) == 0; {
	case err == nil && !w.isServing():
		w.recordViolation("stuck", "the last rebuild left %s out of service", w.node)
	case err == nil && d.accepts(ncn.LossOSDs):
		w.counts["last rebuilds: a storage node came back only without its OSDs"]++
	case err == nil:
		w.counts["last rebuilds: the node came back"]++
	case hasNoBackup && w.hasLostBackups && hasNoChoice:
		w.counts["stuck: the backups of a storage node have vanished"]++
	case hasNoBackup && w.hasNewDisks:
		w.counts["stuck: a storage node with new disks has no backup"]++
	case hasNoBackup && d.accepts(ncn.LossOSDs) && hasNoChoice:
		w.counts["stuck: an unreachable storage node with an image before CSM 1.5 has no backup"]++
	case lacksNetwork && w.hasLostBackups && len(w.listBackups()) == 0:
		w.counts["stuck: the backups of ncn-m001 have vanished, and it is missing its site network"]++
	case lacksNetwork && w.hasNewDisks:
		w.counts["stuck: ncn-m001 was installed on new disks without a backup, and is missing its site network"]++
	default:
		w.recordViolation("stuck", "the last rebuild failed")
	}
	return err == nil
}

// continueCordoningJob continues the job that has left the node cordoned, at its controller, and
// reports whether the node is back. Two cordoned masters refuse each other's rebuild.
func (w *nodeModel) continueCordoningJob() bool {
	n, _ := w.cluster.Kubernetes().Node(w.node)
	id, _, _ := strings.Cut(kube.CordonedBy(n), "-"+w.node)
	r, isKnown := w.sent[id]
	if !isKnown || w.role != lifecycle.Master {
		return false
	}
	if r.at != w.at {
		w.switchJournal()
		defer w.switchJournal()
	}
	if w.readJob(id).ID == "" {
		return false
	}
	w.failed[w.at] = id
	w.continueLast()
	return w.isServing()
}

const siteNetworkFile = "/etc/sysconfig/network/ifcfg-lan0"

// adaptToBlankDisks does what docs/troubleshooting.md asks of the operator for a storage node. An
// image in boot-images partitions disks only if it may destroy the OSDs too.
func (w *nodeModel) adaptToBlankDisks(r *request) {
	hasTables := false
	w.machine.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		hasTables = disks[0].Signature != ""
		return disks
	})
	switch {
	case w.role != lifecycle.Storage || hasTables || r.image.Path != "boot-images":
	case w.machine.IsUp():
		r.image = &ncn.ImageRef{Path: "ncn-images/ceph", Version: "0.1.110"}
	default:
		w.accept(&r.decisions[w.index], ncn.LossOSDs)
	}
}

func isUnmetCondition(err error) bool {
	return errors.Is(err, lifecycle.Precondition) || errors.Is(err, lifecycle.Incomplete)
}

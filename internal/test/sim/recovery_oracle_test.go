package sim_test

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// oracle tracks the data that users have written to a node. To stay independent of package ncn, it
// reads only the machine, Kubernetes and the checksums in the store, and none of the markers that
// identify installations and backups. A "text" is one version of a file's content. The rules are:
//
//   - No file is destroyed (I18): after each action, the newest text of a file is in a backup, or
//     on a node that is not about to be erased.
//   - A rebuild, rollback or restore that succeeds leaves the newest texts, or those that the
//     operator asked for. A refusal that asks for a backup offers the right one.
//   - A rebuild or rollback that succeeds leaves the node in service, with its label and taint.
//   - A local volume keeps its data (I24), unless the operator has accepted its loss for this job
//     and node, after the data were written.
//   - Without CSM, a file outside the backup is erased only if the operator has accepted its
//     location (I24), or if it was written after the last backup of a node that then died.
//   - If the backup of a node that we have erased vanishes, the node gets other texts only by the
//     operator's choice.
//   - A job leaves a healthy node alone that another job has rebuilt since.
//   - With another store than the site's, no node is erased or restored, and nothing is stored.
//   - etcd and Ceph never lose their quorum, and the last rebuild succeeds.
//
// No program can save a text that has no backup in these cases, and the newest saved text then
// counts:
//
//   - An operator replaces the disks.
//   - An operator writes to a node that is already wiped or armed, and the node goes down without
//     us.
//   - The node is unreachable, and the operator has given the job consent for this node, while the
//     node had this installation. No operator has brought the node back into the cluster since.
//   - The backup vanishes after an operator has destroyed the text on the node.
//
// A text that the operator gives up by a choice must outlive that command. Later, retention may
// remove it.
type oracle struct {
	files [2]*trackedFile
	label string                       // value of the label and of the taint; "" for none
	ran   []string                     // the images that the node has run
	sums  map[string]map[string]string // checksums by backup and path

	unsaved   []unsavedFile
	volumes   []*localVolume
	returns   int      // how often an operator has brought the dead node back into the cluster
	rebuiltBy []string // the jobs that have rebuilt the node, and have returned it to service
}

type trackedFile struct {
	path     string
	versions []fileVersion // the last one is the newest
	asked    []string      // checksums that the operator has asked for since the last success; "" for no file
}

type fileVersion struct {
	text         string // "" if the operator has chosen to do without the file
	onErasedNode bool   // written to a node that was wiped or armed
	isGivenUp    bool   // an earlier command has chosen another text
	isPending    bool   // a command has erased the node, and has relied on the backup of this text
	hasVanished  bool   // that backup is gone
}

func (f *trackedFile) newestVersion() fileVersion { return f.versions[len(f.versions)-1] }

func sha256Hex(text string) string {
	if text == "" {
		return ""
	}
	return fmt.Sprintf("%x", sha256.Sum256([]byte(text)))
}

func newOracle(s sequence) oracle {
	role := s.role
	if s.layout.Kubeadm { // all roles have the same paths
		role = lifecycle.Worker
	}
	pathsByRole := map[lifecycle.Role][]string{
		lifecycle.Worker:  {"/root/.ssh/id_rsa", "/root/.ssh/config"},
		lifecycle.Master:  {"/root/.config/sat/sat.toml", "/root/.config/sat/s3_secret_key"},
		lifecycle.Storage: {"/etc/ceph/ceph.client.admin.keyring", "/etc/ceph/rgw.pem"},
	}

	o := oracle{sums: map[string]map[string]string{}}
	for i, path := range pathsByRole[role] {
		o.files[i] = &trackedFile{path: path, versions: []fileVersion{{}}}
	}

	if s.hasVolumes {
		o.files[1].path = keptDir + "/log"
	}
	return o
}

func (m *recoveryModel) recordViolation(rule, format string, args ...any) {
	if m.rule == "" {
		m.rule = rule
		m.logf("BROKEN, %s: %s", rule, fmt.Sprintf(format, args...))
	}
}

func (m *nodeModel) readNodeFile(path string) string {
	text, _ := m.machine.ReadFile(path)
	return string(text)
}

func (m *nodeModel) isOnNode(path, text string) bool {
	return m.readNodeFile(path) == text && !m.isBeingErased()
}

// readImage returns the address of the node's image, or its name in the stamp.
func (m *nodeModel) readImage() string {
	if m.layout.Kubeadm {
		_, image, _ := strings.Cut(m.readNodeFile(ncn.StampFile), "\n")
		return strings.Join(strings.Fields(image), "/")
	}
	_, image, _ := strings.Cut(m.readNodeFile("/proc/cmdline"), "metal.server=")
	image, _, _ = strings.Cut(image, " ")
	return image
}

// listBackups returns the prefixes of the node's backups, and fills in m.sums.
func (m *nodeModel) listBackups() (prefixes []string) {
	objects, err := m.cluster.Backups().List(m.ctx, "ncn-backups/"+m.node+"/")
	require.NoError(m.t, err)

	for _, o := range objects {
		prefix, isManifest := strings.CutSuffix(o.Key, "/manifest.json")
		if !isManifest {
			continue
		}
		prefixes = append(prefixes, prefix)
		if m.sums[prefix] != nil {
			continue
		}

		r, err := m.cluster.Backups().Get(m.ctx, o.Key)
		require.NoError(m.t, err)
		var manifest backup.Manifest
		require.NoError(m.t, json.NewDecoder(r).Decode(&manifest))
		require.NoError(m.t, r.Close())
		m.sums[prefix] = map[string]string{}
		for _, e := range manifest.Entries {
			m.sums[prefix]["/"+e.Path] = e.SHA256
		}
	}
	return prefixes
}

// usableBackups leaves out the backups with which Ceph could not start.
func (m *nodeModel) usableBackups() []string {
	return slices.DeleteFunc(m.listBackups(), func(prefix string) bool {
		return m.role == lifecycle.Storage && m.sums[prefix]["/etc/ceph/ceph.conf"] == ""
	})
}

func (m *nodeModel) isSaved(f *trackedFile, v fileVersion) bool {
	sum := sha256Hex(v.text)
	return sum == "" || slices.ContainsFunc(m.listBackups(), func(prefix string) bool {
		return m.sums[prefix][f.path] == sum
	})
}

func (m *nodeModel) bootParams() bss.Entry {
	e, err := m.cluster.BSS().Get(m.ctx, m.machine.XName())
	require.NoError(m.t, err)
	return e
}

// isBeingErased reports whether the node is wiped, or loses its files at its next boot.
func (m *nodeModel) isBeingErased() bool {
	if m.layout.Kubeadm { // no boot erases a node by itself
		return false
	}
	e := m.bootParams()
	return bss.IsDiskWipeArmed(e) || strings.Contains(e.Params, "rd.live.overlay.reset=1") ||
		m.readNodeFile(wipedMark) != ""
}

const wipedMark = "/var/lib/lifecycle/wiped" // left by wipe-start.sh

// checkNothingDestroyed requires the newest text of each file to be on the node or in a backup.
// After an unavoidable loss, the newest saved text takes its place.
func (m *nodeModel) checkNothingDestroyed(isUnavoidable func(fileVersion) bool) {
	for _, f := range m.files {
		v := f.newestVersion()
		isOnNode := m.readNodeFile(f.path) == v.text
		if isOnNode && !v.onErasedNode {
			isOnNode = !m.isBeingErased()
		}
		if isOnNode || v.hasVanished || m.isSaved(f, v) {
			continue
		}
		if !isUnavoidable(v) {
			m.recordViolation("file destroyed", "%s of %s is in no backup, and %s has lost it or will",
				v.text, f.path, m.node)
			return
		}

		m.counts["texts without a backup that an operator destroyed or gave up"]++
		f.asked = append(f.asked, sha256Hex(v.text)) // the volumes of a storage node may bring it back
		for !m.isSaved(f, f.newestVersion()) {
			f.versions = f.versions[:len(f.versions)-1]
		}
		m.logf("  (%s is gone, and %q counts)", v.text, f.newestVersion().text)
	}
}

// nodeView is the state of the node before a command.
type nodeView struct {
	isUp, isReachable bool      // a node with an unknown host key is up, but is unreachable
	saved             [2]string // checksum of the newest saved text of each file
	hasNewest         [2]bool   // the node has the newest text of each file
	isHealthy         bool      // in service, with its newest files
	generation        int
}

func (m *nodeModel) observeNode() nodeView {
	_, err := m.cluster.Exec().Run(m.ctx, lifecycle.Node{Name: m.node},
		lifecycle.Command{Name: "ncn.inspect", Script: "true"})
	view := nodeView{
		isUp: m.machine.IsUp(), isReachable: err == nil && !m.refusesLogin(), isHealthy: m.isServing(),
		generation: m.machine.Generation(),
	}

	for i, f := range m.files {
		view.hasNewest[i] = m.isOnNode(f.path, f.newestVersion().text)
		view.isHealthy = view.isHealthy && view.hasNewest[i]
		for _, v := range slices.Backward(f.versions) {
			if m.isSaved(f, v) {
				view.saved[i] = sha256Hex(v.text)
				break
			}
		}
	}

	if view.isUp {
		m.ran = append(m.ran, m.readImage())
	}
	return view
}

// isInCluster reports whether the node runs Ceph, or has a ready kubelet.
func (m *nodeModel) isInCluster() bool {
	if m.role == lifecycle.Storage {
		return m.machine.IsUp() && fakeaccess.MachineOf(m.machine).RunsCeph()
	}
	n, _ := m.cluster.Kubernetes().Node(m.node)
	isReady, _ := n.Ready()
	return m.machine.IsUp() && isReady
}

// isServing reports whether the node is in service, and is not about to be erased.
func (m *nodeModel) isServing() bool {
	n, _ := m.cluster.Kubernetes().Node(m.node)
	if !m.isInCluster() || m.isBeingErased() || n.Unschedulable {
		return false
	}
	return m.role != lifecycle.Master || m.isEtcdMemberHealthy()
}

func (m *nodeModel) isEtcdMemberHealthy() bool {
	members, _ := m.cluster.Etcd().Members(m.ctx)
	return slices.ContainsFunc(members, func(member etcd.Member) bool {
		return member.Name == m.node && member.Healthy
	})
}

// checkClusterInvariants reports the violations of one invariant, or of all for "". Most invariants
// hold only once the nodes are back.
func (m *recoveryModel) checkClusterInvariants(invariant string) {
	for _, b := range m.cluster.Check() {
		switch {
		case invariant != "" && b.Invariant != invariant:
		case b.Invariant == "I8" && m.isTakeoverFromOtherJournal(b.Detail):
			m.counts["cordons that post-rebuild-kube took over from an open run of the other controller"]++
		default:
			m.recordViolation(b.Invariant, "%s", b.Detail)
		}
	}
}

// isTakeoverFromOtherJournal reports whether post-rebuild-kube has caused a violation of I8. That
// operation removes the cordon of the node's last rebuild. It refuses to run during a rebuild in
// its own journal, but cannot distinguish another controller's journal from a lost one.
func (m *recoveryModel) isTakeoverFromOtherJournal(detail string) bool {
	for id, r := range m.sent {
		if r.op == ncn.OpPostRebuildKube && strings.HasPrefix(detail, "the run "+id+"-") {
			return r.hasRebuildOpenElsewhere
		}
	}
	return false
}

// hasOpenRebuildAt reports whether the journal of a controller has an open rebuild.
func (m *recoveryModel) hasOpenRebuildAt(at int) bool {
	for id, r := range m.sent {
		if r.at == at && r.isReinstall() {
			s, err := journal.ReadStatus(m.ctx, m.audit.journals[at], id)
			if err == nil && s.State == lifecycle.StateOpen {
				return true
			}
		}
	}
	return false
}

func (m *nodeModel) checkOtherStoreUnused(before nodeView) {
	if m.otherStore == nil {
		return
	}

	objects, err := m.otherStore.List(m.ctx, "ncn-")
	require.NoError(m.t, err)
	hasLostSystem := m.isBeingErased() || m.machine.Generation() != before.generation
	isErased := before.isHealthy && hasLostSystem
	if len(objects) > 0 || isErased {
		m.recordViolation("other store used", "it has %d objects; %s is erased: %v", len(objects), m.node, isErased)
	}
}

func (m *nodeModel) wasRebuiltByOtherJob(r request) bool {
	since := m.rebuiltBy[r.decisions[m.index].rebuilds:]
	return len(since) > 0 && since[len(since)-1] != r.id
}

// checkLeftAloneByOldJob checks a job that erases, and the resumed run of a later operation of a
// rebuild. Other jobs, such as a drain or a reboot, are meant for any installation.
func (m *nodeModel) checkLeftAloneByOldJob(r request, was job.Status, before nodeView, takenDownBy string) {
	isRebootAfterWipe := r.op == ncn.OpReboot && r.decisions[m.index].wasErased
	isLaterOperation := isRebootAfterWipe ||
		r.op == ncn.OpRestore || r.op == ncn.OpPostRebuild || r.op == ncn.OpPostRebuildKube
	resumesLaterOperation := isLaterOperation && m.stateIn(was) == job.HostRunning
	isOfRebuild := r.op.Erases() || resumesLaterOperation
	isOld := m.wasRebuiltByOtherJob(r) && r.decisions[m.index].generation != before.generation
	if !isOfRebuild || !isOld || !before.isHealthy || !slices.Contains(r.hosts, m.node) {
		return
	}

	m.counts["commands of an old job on a healthy node that another job has rebuilt"]++
	if takenDownBy != "" || !m.isServing() {
		m.recordViolation("healthy node taken down", "%s, in step %q", m.node, takenDownBy)
	}
}

// checkCommand applies the rules of the oracle to the node after a command.
func (m *nodeModel) checkCommand(r request, before nodeView, succeeded, wasRefused bool) {
	d := r.decisions[m.index]
	hasConsent := d.unreachable && d.generation == before.generation
	if hasConsent && d.returns != m.returns {
		hasConsent = false
		if !before.isReachable {
			m.counts["commands with consent for an unreachable node that has served since"]++
		}
	}
	wasDeadWithConsent := hasConsent && !before.isReachable

	m.checkUnsavedFiles(d, wasDeadWithConsent)
	m.checkVolumes(d, succeeded && r.isReinstall())
	m.checkNothingDestroyed(func(v fileVersion) bool {
		wasWrittenTooLate := !before.isUp && v.onErasedNode
		wasGivenUpEarlier := v.isGivenUp && d.backup == ""
		return wasDeadWithConsent || wasWrittenTooLate || wasGivenUpEarlier
	})

	restoresFiles := r.isReinstall() || r.op == ncn.OpRestore
	restoresLatest := r.op == ncn.OpRestore && d.backup == "" && slices.Contains(r.hosts, m.node)
	hasUsedConsent := wasDeadWithConsent && m.machine.Generation() != before.generation
	// The volumes of a storage node outlast an installation. A second attempt may erase them.
	retryMayErase := hasUsedConsent && m.role == lifecycle.Storage && !succeeded
	for i, f := range m.files {
		if restoresLatest || retryMayErase {
			f.asked = append(f.asked, before.saved[i])
		}
		m.checkFileContent(f, succeeded && restoresFiles)

		newest := &f.versions[len(f.versions)-1]
		if d.backup != "" && !wasRefused && d.chosen[i] != sha256Hex(newest.text) {
			newest.isGivenUp = true
		}
		switch {
		case m.isOnNode(f.path, newest.text):
			newest.isPending = false
			newest.hasVanished = false
		case before.hasNewest[i]:
			newest.isPending = true
		}
	}

	if succeeded && r.isReinstall() {
		m.counts[string(r.op)+"s that succeeded"]++
		m.rebuiltBy = append(m.rebuiltBy, r.id)
		m.checkInService(r)
	}
}

// checkFileContent requires a restored file to have its newest text, or one that the operator has
// asked for, which then becomes the newest.
func (m *nodeModel) checkFileContent(f *trackedFile, wasRestored bool) {
	got, want := m.readNodeFile(f.path), f.newestVersion().text
	isAcceptable := want == "" || slices.Contains(f.asked, sha256Hex(got))
	awaitsRestore := got == "" && !wasRestored

	switch {
	case got == want, m.isBeingErased() && !wasRestored:
	case isAcceptable && !awaitsRestore:
		f.versions = append(f.versions, fileVersion{text: got})
	case wasRestored:
		m.recordViolation("wrong files", "%s of %s has %q, want %q", f.path, m.node, got, want)
	}

	if wasRestored {
		f.asked = nil
	}
}

func (m *nodeModel) checkInService(r request) {
	masters, storage := m.cluster.FailureTolerance()
	isRedundant := masters == 1 && storage == 1
	lacksRedundancy := m.peer().isServing() && !isRedundant
	if !m.isServing() || lacksRedundancy {
		m.recordViolation("not in service", "up: %v, about to be erased: %v, etcd tolerates %d failures, Ceph %d",
			m.machine.IsUp(), m.isBeingErased(), masters, storage)
	}

	image := m.readImage()
	hasRun := slices.ContainsFunc(m.ran, func(earlier string) bool { return strings.Contains(earlier, image) })
	lacksRequestedImage := r.image != nil && !strings.Contains(image, r.image.Version)
	isBadRollback := r.op == ncn.OpRollback && !hasRun
	if lacksRequestedImage || isBadRollback {
		m.recordViolation("wrong image", "the node runs %s", image)
	}
	m.ran = append(m.ran, image)

	if m.role == lifecycle.Storage {
		return
	}
	n, ok := m.cluster.Kubernetes().Node(m.node)
	if !ok || n.Unschedulable {
		m.recordViolation("not in service", "in Kubernetes: %v, cordoned: %v", ok, n.Unschedulable)
	}

	taint := ""
	if i := slices.IndexFunc(n.Taints, func(t kube.Taint) bool { return t.Key == siteKey }); i >= 0 {
		taint = n.Taints[i].Value
	}
	if n.Labels[siteKey] != m.label || taint != m.label {
		m.recordViolation("wrong labels", "the label is %q and the taint %q, want %q", n.Labels[siteKey],
			taint, m.label)
	}
}

// chooseBackup simulates an operator who inspects the candidates, and takes the first that has the
// most up-to-date files. If guess is not 0, it selects the candidate instead.
func (m *nodeModel) chooseBackup(candidates []string, guess int) (choice string, sums [2]string) {
	sumIn := func(choice string, f *trackedFile) string {
		if choice == ncn.CurrentFiles {
			return sha256Hex(m.readNodeFile(f.path))
		}
		return m.sums[choice][f.path]
	}
	score := func(choice string) (n int) {
		for _, f := range m.files {
			if sum := sumIn(choice, f); sum != "" && sum == sha256Hex(f.newestVersion().text) {
				n++
			}
		}
		return n
	}
	byScore := func(a, b string) int { return score(a) - score(b) }

	all := m.usableBackups()
	choice = slices.MaxFunc(candidates, byScore)
	best := slices.MaxFunc(append(all, choice), byScore)
	if score(best) == len(m.files) && score(choice) < score(best) {
		m.recordViolation("right backup not offered", "%s has the newest files, and the candidates are %q",
			best, candidates)
	}

	if guess > 0 {
		choice = candidates[guess%len(candidates)]
	}
	for i, f := range m.files {
		sums[i] = sumIn(choice, f)
		f.asked = append(f.asked, sums[i])
	}
	return choice, sums
}

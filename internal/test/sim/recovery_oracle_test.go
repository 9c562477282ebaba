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

// oracle knows what people have written. It reads the machine, Kubernetes and the checksums in the
// store, and none of the marks by which package ncn tells installations and backups apart. Its
// rules:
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
	o, role := oracle{sums: map[string]map[string]string{}}, s.role
	if s.layout.Kubeadm { // all roles have the same paths
		role = lifecycle.Worker
	}
	for i, path := range map[lifecycle.Role][]string{
		lifecycle.Worker:  {"/root/.ssh/id_rsa", "/root/.ssh/config"},
		lifecycle.Master:  {"/root/.config/sat/sat.toml", "/root/.config/sat/s3_secret_key"},
		lifecycle.Storage: {"/etc/ceph/ceph.client.admin.keyring", "/etc/ceph/rgw.pem"},
	}[role] {
		o.files[i] = &trackedFile{path: path, versions: []fileVersion{{}}}
	}
	if s.hasVolumes {
		o.files[1].path = keptDir + "/log"
	}
	return o
}

func (w *recoveryModel) recordViolation(rule, format string, args ...any) {
	if w.rule == "" {
		w.rule = rule
		w.logf("BROKEN, %s: %s", rule, fmt.Sprintf(format, args...))
	}
}

func (w *nodeModel) readNodeFile(path string) string {
	text, _ := w.machine.ReadFile(path)
	return string(text)
}

func (w *nodeModel) isOnNode(path, text string) bool {
	return w.readNodeFile(path) == text && !w.isBeingErased()
}

// readImage returns the address of the node's image, or its name in the stamp.
func (w *nodeModel) readImage() string {
	if w.layout.Kubeadm {
		_, image, _ := strings.Cut(w.readNodeFile(ncn.StampFile), "\n")
		return strings.Join(strings.Fields(image), "/")
	}
	_, image, _ := strings.Cut(w.readNodeFile("/proc/cmdline"), "metal.server=")
	image, _, _ = strings.Cut(image, " ")
	return image
}

// listBackups returns the prefixes of the node's backups, and fills in w.sums.
func (w *nodeModel) listBackups() (prefixes []string) {
	objects, err := w.cluster.Backups().List(w.ctx, "ncn-backups/"+w.node+"/")
	require.NoError(w.t, err)
	for _, o := range objects {
		prefix, isManifest := strings.CutSuffix(o.Key, "/manifest.json")
		if !isManifest {
			continue
		}
		if prefixes = append(prefixes, prefix); w.sums[prefix] != nil {
			continue
		}
		r, err := w.cluster.Backups().Get(w.ctx, o.Key)
		require.NoError(w.t, err)
		var m backup.Manifest
		require.NoError(w.t, json.NewDecoder(r).Decode(&m))
		require.NoError(w.t, r.Close())
		w.sums[prefix] = map[string]string{}
		for _, e := range m.Entries {
			w.sums[prefix]["/"+e.Path] = e.SHA256
		}
	}
	return prefixes
}

// usableBackups leaves out the backups with which Ceph could not start.
func (w *nodeModel) usableBackups() []string {
	return slices.DeleteFunc(w.listBackups(), func(prefix string) bool {
		return w.role == lifecycle.Storage && w.sums[prefix]["/etc/ceph/ceph.conf"] == ""
	})
}

func (w *nodeModel) isSaved(f *trackedFile, v fileVersion) bool {
	sum := sha256Hex(v.text)
	return sum == "" || slices.ContainsFunc(w.listBackups(), func(prefix string) bool {
		return w.sums[prefix][f.path] == sum
	})
}

func (w *nodeModel) bootParams() bss.Entry {
	e, err := w.cluster.BSS().Get(w.ctx, w.machine.XName())
	require.NoError(w.t, err)
	return e
}

// isBeingErased reports whether the node is wiped, or loses its files at its next boot.
func (w *nodeModel) isBeingErased() bool {
	if w.layout.Kubeadm { // no boot erases a node by itself
		return false
	}
	e := w.bootParams()
	return bss.IsDiskWipeArmed(e) || strings.Contains(e.Params, "rd.live.overlay.reset=1") ||
		w.readNodeFile(wipedMark) != ""
}

const wipedMark = "/var/lib/lifecycle/wiped" // left by wipe.sh

func (w *nodeModel) checkNothingDestroyed(isUnavoidable func(fileVersion) bool) {
	for _, f := range w.files {
		v := f.newestVersion()
		isOnNode := w.readNodeFile(f.path) == v.text && (v.onErasedNode || !w.isBeingErased())
		if isOnNode || v.hasVanished || w.isSaved(f, v) {
			continue
		}
		if !isUnavoidable(v) {
			w.recordViolation("file destroyed", "%s of %s is in no backup, and %s has lost it or will",
				v.text, f.path, w.node)
			return
		}
		w.counts["texts without a backup that an operator destroyed or gave up"]++
		f.asked = append(f.asked, sha256Hex(v.text)) // the volumes of a storage node may bring it back
		for !w.isSaved(f, f.newestVersion()) {
			f.versions = f.versions[:len(f.versions)-1]
		}
		w.logf("  (%s is gone, and %q counts)", v.text, f.newestVersion().text)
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

func (w *nodeModel) observeNode() nodeView {
	_, err := w.cluster.Exec().Run(w.ctx, lifecycle.Node{Name: w.node},
		lifecycle.Command{Name: "ncn.inspect", Script: "true"})
	view := nodeView{
		isUp: w.machine.IsUp(), isReachable: err == nil && !w.refusesLogin(), isHealthy: w.isServing(),
		generation: w.machine.Generation(),
	}
	for i, f := range w.files {
		view.hasNewest[i] = w.isOnNode(f.path, f.newestVersion().text)
		view.isHealthy = view.isHealthy && view.hasNewest[i]
		for _, v := range slices.Backward(f.versions) {
			if w.isSaved(f, v) {
				view.saved[i] = sha256Hex(v.text)
				break
			}
		}
	}
	if view.isUp {
		w.ran = append(w.ran, w.readImage())
	}
	return view
}

// isInCluster reports whether the node runs Ceph, or has a ready kubelet.
func (w *nodeModel) isInCluster() bool {
	if w.role == lifecycle.Storage {
		return w.machine.IsUp() && fakeaccess.MachineOf(w.machine).RunsCeph()
	}
	n, _ := w.cluster.Kubernetes().Node(w.node)
	isReady, _ := n.Ready()
	return w.machine.IsUp() && isReady
}

// isServing reports whether the node is in service, and is not about to be erased.
func (w *nodeModel) isServing() bool {
	n, _ := w.cluster.Kubernetes().Node(w.node)
	return w.isInCluster() && !w.isBeingErased() && !n.Unschedulable &&
		(w.role != lifecycle.Master || w.isEtcdMemberHealthy())
}

func (w *nodeModel) isEtcdMemberHealthy() bool {
	members, _ := w.cluster.Etcd().Members(w.ctx)
	return slices.ContainsFunc(members, func(m etcd.Member) bool { return m.Name == w.node && m.Healthy })
}

// checkClusterInvariants reports the breaches of one invariant, or of all for "". Most invariants
// hold only once the nodes are back.
func (w *recoveryModel) checkClusterInvariants(invariant string) {
	for _, b := range w.cluster.Check() {
		switch {
		case invariant != "" && b.Invariant != invariant:
		case b.Invariant == "I8" && w.isTakeoverFromOtherJournal(b.Detail):
			w.counts["cordons that post-rebuild-kube took over from an open run of the other controller"]++
		default:
			w.recordViolation(b.Invariant, "%s", b.Detail)
		}
	}
}

// isTakeoverFromOtherJournal reports whether a breach of I8 is that of a post-rebuild-kube. That
// operation ends the cordon of the node's last rebuild, and cannot tell a lost journal from one
// that it does not see. Its own journal would keep it from running beside an open rebuild.
func (w *recoveryModel) isTakeoverFromOtherJournal(detail string) bool {
	for id, r := range w.sent {
		if r.op == ncn.OpPostRebuildKube && strings.HasPrefix(detail, "the run "+id+"-") {
			return r.hasRebuildOpenElsewhere
		}
	}
	return false
}

// hasOpenRebuildAt reports whether the journal of a controller has an open rebuild.
func (w *recoveryModel) hasOpenRebuildAt(at int) bool {
	for id, r := range w.sent {
		if r.at == at && r.isReinstall() {
			s, err := journal.ReadStatus(w.ctx, w.audit.journals[at], id)
			if err == nil && s.State == lifecycle.StateOpen {
				return true
			}
		}
	}
	return false
}

func (w *nodeModel) checkOtherStoreUnused(before nodeView) {
	if w.otherStore == nil {
		return
	}
	objects, err := w.otherStore.List(w.ctx, "ncn-")
	require.NoError(w.t, err)
	isErased := before.isHealthy && (w.isBeingErased() || w.machine.Generation() != before.generation)
	if len(objects) > 0 || isErased {
		w.recordViolation("other store used", "it has %d objects; %s is erased: %v", len(objects), w.node, isErased)
	}
}

func (w *nodeModel) wasRebuiltByOtherJob(r request) bool {
	since := w.rebuiltBy[r.decisions[w.index].rebuilds:]
	return len(since) > 0 && since[len(since)-1] != r.id
}

// checkLeftAloneByOldJob checks a job that erases, and the resumed run of a later operation of a
// rebuild. Other jobs, such as a drain or a reboot, are meant for any installation.
func (w *nodeModel) checkLeftAloneByOldJob(r request, was job.Status, before nodeView, takenDownBy string) {
	isLaterOperation := r.op == ncn.OpReboot && r.decisions[w.index].wasErased ||
		r.op == ncn.OpRestore || r.op == ncn.OpPostRebuild || r.op == ncn.OpPostRebuildKube
	isOfRebuild := r.op.Erases() || isLaterOperation && w.stateIn(was) == job.HostRunning
	isOld := w.wasRebuiltByOtherJob(r) && r.decisions[w.index].generation != before.generation
	if !isOfRebuild || !isOld || !before.isHealthy || !slices.Contains(r.hosts, w.node) {
		return
	}
	w.counts["commands of an old job on a healthy node that another job has rebuilt"]++
	if takenDownBy != "" || !w.isServing() {
		w.recordViolation("healthy node taken down", "%s, in step %q", w.node, takenDownBy)
	}
}

func (w *nodeModel) checkCommand(r request, before nodeView, succeeded, wasRefused bool) {
	d := r.decisions[w.index]
	hasConsent := d.unreachable && d.generation == before.generation
	if hasConsent && d.returns != w.returns {
		hasConsent = false
		if !before.isReachable {
			w.counts["commands with consent for an unreachable node that has served since"]++
		}
	}
	w.checkUnsavedFiles(d, hasConsent && !before.isReachable)
	w.checkVolumes(d, succeeded && r.isReinstall())
	w.checkNothingDestroyed(func(v fileVersion) bool {
		return !before.isReachable && hasConsent || !before.isUp && v.onErasedNode || v.isGivenUp && d.backup == ""
	})
	returnsFiles := succeeded && (r.isReinstall() || r.op == ncn.OpRestore)
	for i, f := range w.files {
		isRestore := r.op == ncn.OpRestore && d.backup == "" && slices.Contains(r.hosts, w.node)
		// The volumes of a storage node outlast an installation. A second attempt may erase them.
		hasUsedConsent := hasConsent && !before.isReachable && w.machine.Generation() != before.generation
		if isRestore || hasUsedConsent && w.role == lifecycle.Storage && !succeeded {
			f.asked = append(f.asked, before.saved[i])
		}
		switch got, want := w.readNodeFile(f.path), f.newestVersion().text; {
		case got == want, w.isBeingErased() && !returnsFiles:
		case (want == "" || slices.Contains(f.asked, sha256Hex(got))) && (got != "" || returnsFiles):
			f.versions = append(f.versions, fileVersion{text: got})
		case returnsFiles:
			w.recordViolation("wrong files", "%s of %s has %q, want %q", f.path, w.node, got, want)
		}
		if last := len(f.versions) - 1; d.backup != "" && !wasRefused &&
			d.chosen[i] != sha256Hex(f.newestVersion().text) {
			f.versions[last].isGivenUp = true
		}
		if returnsFiles {
			f.asked = nil
		}
		switch v := &f.versions[len(f.versions)-1]; {
		case w.isOnNode(f.path, v.text):
			v.isPending = false
			v.hasVanished = false
		case before.hasNewest[i]:
			v.isPending = true
		}
	}
	if succeeded && r.isReinstall() {
		w.counts[string(r.op)+"s that succeeded"]++
		w.rebuiltBy = append(w.rebuiltBy, r.id)
		w.checkInService(r)
	}
}

func (w *nodeModel) checkInService(r request) {
	masters, storage := w.cluster.FailureTolerance()
	if !w.isServing() || w.peer().isServing() && (masters != 1 || storage != 1) {
		w.recordViolation("not in service", "up: %v, about to be erased: %v, etcd tolerates %d failures, Ceph %d",
			w.machine.IsUp(), w.isBeingErased(), masters, storage)
	}
	image := w.readImage()
	hasRun := slices.ContainsFunc(w.ran, func(earlier string) bool { return strings.Contains(earlier, image) })
	if r.image != nil && !strings.Contains(image, r.image.Version) || r.op == ncn.OpRollback && !hasRun {
		w.recordViolation("wrong image", "the node runs %s", image)
	}
	w.ran = append(w.ran, image)
	if w.role == lifecycle.Storage {
		return
	}
	n, ok := w.cluster.Kubernetes().Node(w.node)
	if !ok || n.Unschedulable {
		w.recordViolation("not in service", "in Kubernetes: %v, cordoned: %v", ok, n.Unschedulable)
	}
	taint := ""
	if i := slices.IndexFunc(n.Taints, func(t kube.Taint) bool { return t.Key == siteKey }); i >= 0 {
		taint = n.Taints[i].Value
	}
	if n.Labels[siteKey] != w.label || taint != w.label {
		w.recordViolation("wrong labels", "the label is %q and the taint %q, want %q", n.Labels[siteKey],
			taint, w.label)
	}
}

// chooseBackup is an operator who looks into the candidates, and takes the first with the most of
// the newest texts. With a guess, the operator takes any.
func (w *nodeModel) chooseBackup(candidates []string, guess int) (choice string, sums [2]string) {
	sumIn := func(choice string, f *trackedFile) string {
		if choice == ncn.CurrentFiles {
			return sha256Hex(w.readNodeFile(f.path))
		}
		return w.sums[choice][f.path]
	}
	score := func(choice string) (n int) {
		for _, f := range w.files {
			if sum := sumIn(choice, f); sum != "" && sum == sha256Hex(f.newestVersion().text) {
				n++
			}
		}
		return n
	}
	byScore := func(a, b string) int { return score(a) - score(b) }
	all := w.usableBackups()
	choice = slices.MaxFunc(candidates, byScore)
	if best := slices.MaxFunc(append(all, choice), byScore); score(best) == len(w.files) &&
		score(choice) < score(best) {
		w.recordViolation("right backup not offered", "%s has the newest files, and the candidates are %q",
			best, candidates)
	}
	if guess > 0 {
		choice = candidates[guess%len(candidates)]
	}
	for i, f := range w.files {
		sums[i] = sumIn(choice, f)
		f.asked = append(f.asked, sums[i])
	}
	return choice, sums
}

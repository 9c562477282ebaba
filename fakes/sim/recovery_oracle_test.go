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
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// oracle knows what people have written. It reads the machine, Kubernetes and the checksums in the
// store, and none of the marks by which package ncn tells installations and backups apart. Its rules:
//
//   - No file is destroyed (I18): after each action, the newest text of a file is in a backup, or on a
//     node that is not about to be erased.
//   - A rebuild, rollback or restore that succeeds leaves the newest texts, or those that the
//     operator asked for. A refusal that asks for a backup offers the right one.
//   - A rebuild or rollback that succeeds leaves the node in service, with its label and taint.
//   - etcd and Ceph never lose their quorum, and the last rebuild succeeds.
//
// No program can save a text that has no backup in these cases, and the newest saved text then counts:
//
//   - A person replaces the disks.
//   - A person writes to a node that is already wiped or armed, and the node goes down without us.
//   - The node is down, or has an unknown host key, and the operator consents to its rebuild.
//
// A text that the operator gives up by a choice must outlive that command. Later, retention may remove it.
type oracle struct {
	files [2]*file
	label string                       // value of the label and of the taint; "" for none
	ran   []string                     // the images that the node has run
	sums  map[string]map[string]string // checksums by backup and path
}

type file struct {
	path     string
	versions []version // the last one is the newest
	asked    []string  // checksums that the operator has asked for since the last success; "" for no file
}

type version struct {
	text         string // "" if the operator has chosen to do without the file
	onErasedNode bool   // written to a node that was wiped or armed
	isGivenUp    bool   // an earlier command has chosen another text
}

func (f *file) newest() version { return f.versions[len(f.versions)-1] }

func checksum(text string) string {
	if text == "" {
		return ""
	}
	return fmt.Sprintf("%x", sha256.Sum256([]byte(text)))
}

func newOracle(role lifecycle.Role) oracle {
	o := oracle{sums: map[string]map[string]string{}}
	for i, path := range map[lifecycle.Role][]string{
		lifecycle.Worker:  {"/root/.ssh/id_rsa", "/root/.ssh/config"},
		lifecycle.Master:  {"/root/.config/sat/sat.toml", "/root/.config/sat/s3_secret_key"},
		lifecycle.Storage: {"/etc/ceph/ceph.client.admin.keyring", "/etc/ceph/rgw.pem"},
	}[role] {
		o.files[i] = &file{path: path, versions: []version{{}}}
	}
	return o
}

func (w *world) breaks(rule, format string, args ...any) {
	if w.rule == "" {
		w.rule = rule
		w.logf("BROKEN, %s: %s", rule, fmt.Sprintf(format, args...))
	}
}

func (w *world) read(path string) string {
	text, _ := w.machine.ReadFile(path)
	return string(text)
}

// backups returns the prefixes of the node's backups, and fills in w.sums.
func (w *world) backups() (prefixes []string) {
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
func (w *world) usableBackups() []string {
	return slices.DeleteFunc(w.backups(), func(prefix string) bool {
		return w.role == lifecycle.Storage && w.sums[prefix]["/etc/ceph/ceph.conf"] == ""
	})
}

func (w *world) isSaved(f *file, v version) bool {
	sum := checksum(v.text)
	return sum == "" || slices.ContainsFunc(w.backups(), func(prefix string) bool { return w.sums[prefix][f.path] == sum })
}

func (w *world) bootParams() bss.Entry {
	e, err := w.cluster.BSS().Get(w.ctx, w.machine.XName())
	require.NoError(w.t, err)
	return e
}

// isBeingErased reports whether the node is wiped, or loses its files at its next boot.
func (w *world) isBeingErased() bool {
	e := w.bootParams()
	return bss.Armed(e) || strings.Contains(e.Params, "rd.live.overlay.reset=1") || w.read(wipedMark) != ""
}

const wipedMark = "/var/lib/lifecycle/wiped" // left by wipe.sh

func (w *world) checkNothingDestroyed(isUnavoidable func(version) bool) {
	for _, f := range w.files {
		v := f.newest()
		isOnNode := w.read(f.path) == v.text && (v.onErasedNode || !w.isBeingErased())
		if isOnNode || w.isSaved(f, v) {
			continue
		}
		if !isUnavoidable(v) {
			w.breaks("file destroyed", "%s of %s is in no backup, and the node has lost it or will", v.text, f.path)
			return
		}
		w.counts["texts without a backup that a person destroyed or gave up"]++
		f.asked = append(f.asked, checksum(v.text)) // the volumes of a storage node may bring it back
		for !w.isSaved(f, f.newest()) {
			f.versions = f.versions[:len(f.versions)-1]
		}
		w.logf("  (%s is gone, and %q counts)", v.text, f.newest().text)
	}
}

// nodeView is the state of the node before a command.
type nodeView struct {
	isUp, answers bool      // a node with an unknown host key is up, and does not answer
	saved         [2]string // checksum of the newest saved text of each file
}

func (w *world) look() nodeView {
	_, err := w.cluster.Exec().Run(w.ctx, lifecycle.Node{Name: w.node}, lifecycle.Command{Name: "ncn.inspect", Script: "true"})
	view := nodeView{isUp: w.machine.Up(), answers: err == nil}
	for i, f := range w.files {
		for _, v := range slices.Backward(f.versions) {
			if w.isSaved(f, v) {
				view.saved[i] = checksum(v.text)
				break
			}
		}
	}
	if view.isUp {
		w.ran = append(w.ran, w.read("/proc/cmdline"))
	}
	return view
}

func (w *world) checkCommand(r request, before nodeView, succeeded, wasRefused bool) {
	w.checkNothingDestroyed(func(v version) bool {
		return !before.answers && r.unreachable || !before.isUp && v.onErasedNode || v.isGivenUp && r.backup == ""
	})
	returnsFiles := succeeded && (r.reinstalls() || r.op == ncn.OpRestore)
	for i, f := range w.files {
		if r.op == ncn.OpRestore && r.backup == "" {
			f.asked = append(f.asked, before.saved[i])
		}
		switch got, want := w.read(f.path), f.newest().text; {
		case got == want, w.isBeingErased() && !returnsFiles:
		case (want == "" || slices.Contains(f.asked, checksum(got))) && (got != "" || returnsFiles):
			f.versions = append(f.versions, version{text: got})
		case returnsFiles:
			w.breaks("wrong files", "%s has %q, want %q", f.path, got, want)
		}
		if last := len(f.versions) - 1; r.backup != "" && !wasRefused && r.chosen[i] != checksum(f.newest().text) {
			f.versions[last].isGivenUp = true
		}
		if returnsFiles {
			f.asked = nil
		}
	}
	if succeeded && r.reinstalls() {
		w.counts["rebuilds and rollbacks that succeeded"]++
		w.checkInService(r)
	}
}

func (w *world) checkInService(r request) {
	masters, storage := w.cluster.Tolerance()
	if !w.machine.Up() || w.isBeingErased() || masters != 1 || storage != 1 {
		w.breaks("not in service", "up: %v, about to be erased: %v, etcd tolerates %d failures, Ceph %d",
			w.machine.Up(), w.isBeingErased(), masters, storage)
	}
	_, image, _ := strings.Cut(w.read("/proc/cmdline"), "metal.server=")
	image, _, _ = strings.Cut(image, " ")
	hasRun := slices.ContainsFunc(w.ran, func(cmdline string) bool { return strings.Contains(cmdline, image) })
	if r.image != nil && !strings.Contains(image, r.image.Version) || r.op == ncn.OpRollback && !hasRun {
		w.breaks("wrong image", "the node runs %s", image)
	}
	if w.role == lifecycle.Storage {
		return
	}
	n, ok := w.cluster.Kubernetes().Node(w.node)
	if !ok || n.Unschedulable {
		w.breaks("not in service", "in Kubernetes: %v, cordoned: %v", ok, n.Unschedulable)
	}
	taint := ""
	if i := slices.IndexFunc(n.Taints, func(t kube.Taint) bool { return t.Key == siteKey }); i >= 0 {
		taint = n.Taints[i].Value
	}
	if n.Labels[siteKey] != w.label || taint != w.label {
		w.breaks("wrong labels", "the label is %q and the taint %q, want %q", n.Labels[siteKey], taint, w.label)
	}
}

// chooseBackup is an operator who looks into the candidates, and takes the first with the most of the
// newest texts. With a guess, the operator takes any.
func (w *world) chooseBackup(candidates []string, guess int) (choice string, sums [2]string) {
	sumIn := func(choice string, f *file) string {
		if choice == ncn.CurrentFiles {
			return checksum(w.read(f.path))
		}
		return w.sums[choice][f.path]
	}
	score := func(choice string) (n int) {
		for _, f := range w.files {
			if sum := sumIn(choice, f); sum != "" && sum == checksum(f.newest().text) {
				n++
			}
		}
		return n
	}
	byScore := func(a, b string) int { return score(a) - score(b) }
	all := w.usableBackups()
	choice = slices.MaxFunc(candidates, byScore)
	if best := slices.MaxFunc(append(all, choice), byScore); score(best) == len(w.files) && score(choice) < score(best) {
		w.breaks("right backup not offered", "%s has the newest files, and the candidates are %q", best, candidates)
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

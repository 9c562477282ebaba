package fakes

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/pathtree"
	"github.com/ncnkit/lifecycle/ncn"
)

// This file checks that data and redundancy are kept, unless their loss was accepted for the node
// (I24). It looks at the machine, the store and the run's spec, and not at the plan's losses.

// asset is a local volume, a data partition or a mirror, as it was before the disks were erased.
type asset struct {
	loss      string // the ID by which an operator accepts its loss
	dir       string // empty if no backup can have it
	keptMount string // its mount point, if its disk is not erased
	files     []string
	erasedBy  string // a run
}

const mirrorLoss = "mirror"

// assetLedger is what a machine must have again when it returns to service.
type assetLedger struct {
	pending []asset
	erased  int // the last generation whose erasing was checked
}

// consent returns the consent that the run's spec gives for the run's own node.
func (r runRecords) consent() ncn.Consent {
	var spec struct{ Consent map[string]ncn.Consent }
	if plan := r.records[0].Plan; plan != nil {
		_ = json.Unmarshal(plan.Args, &spec)
	}
	return spec.Consent[r.Target]
}

// accepts reports whether the run accepts a loss. "KIND:" stands for any loss of that kind.
func (r runRecords) accepts(loss string) bool {
	for id := range r.consent().Accept {
		matchesKind := strings.HasSuffix(loss, ":") && strings.HasPrefix(id, loss)
		if id == loss || matchesKind {
			return true
		}
	}
	return false
}

// checkLossesAccepted checks the first write to the disks. Erasing without a permit is left to I21.
func (m *Machine) checkLossesAccepted(erased []*blockdev.Device) {
	permit := m.cluster.newestPermit(m.node.Name)
	runs := m.cluster.loadRuns(m.node.Name)
	at := slices.IndexFunc(runs, func(r runRecords) bool { return r.Run == permit.Run })
	isAfterWipe := m.kubeadm == nil && m.assets.erased == m.generation
	m.assets.erased = m.generation
	if at < 0 || isAfterWipe || permit.Stage == "spent" {
		return
	}

	run := runs[at]
	manifest := m.cluster.readBackupObject(permit.Backup + "/manifest.json")
	// If the node is unreachable, a run knows only the devices that its last backup mentions.
	isKnown := func(mark string) bool {
		if !permit.Unreachable {
			return true
		}
		return mark != "" && bytes.Contains(manifest, []byte(mark))
	}

	assets := m.listVolumeAssets(erased)
	for _, disk := range erased {
		if m.kubeadm != nil && !run.accepts("disk:"+m.diskID(disk)) && !run.accepts("disk:unknown") {
			assets = append(assets, listDataAssets(disk, isKnown)...)
		}
	}
	if m.kubeadm != nil && m.hasRedundantRoot() && isKnown("raid") {
		assets = append(assets, asset{loss: mirrorLoss})
	}

	mayBeOlder := permit.Unreachable || run.consent().Backup != "" || run.accepts("writes:")
	for _, a := range assets {
		a.erasedBy = run.Run
		switch {
		case run.accepts(a.loss):
		case a.loss == mirrorLoss, a.keptMount != "", m.isInBackup(a.dir, manifest, mayBeOlder):
			a.files = m.listRequiredFiles(a.dir, mayBeOlder)
			m.assets.pending = append(m.assets.pending, a)
		default:
			m.cluster.addViolation("I24", "%s of %s is erased without a backup, and without consent",
				a.loss, m.node.Name)
		}
	}
}

// listVolumeAssets returns the bound volumes that name the machine or no node, and have data on it.
func (m *Machine) listVolumeAssets(erased []*blockdev.Device) (assets []asset) {
	if m.cluster.kube == nil {
		return nil
	}

	for _, o := range m.cluster.kube.PeekObjects("", "persistentvolumes") {
		var pv struct {
			Spec struct {
				Local, HostPath struct{ Path string }
				NodeAffinity    json.RawMessage
			}
			Status struct{ Phase string }
		}
		_ = json.Unmarshal(o.JSON, &pv)

		dir, _ := m.resolvePath(pv.Spec.Local.Path + pv.Spec.HostPath.Path)
		isPinnedHere := bytes.Contains(pv.Spec.NodeAffinity, fmt.Appendf(nil, "%q", m.node.Name))
		isUnpinnedData := pv.Spec.NodeAffinity == nil && !isSystemDir(dir)
		isHere := isPinnedHere || isUnpinnedData
		if pv.Status.Phase != "Bound" || dir == "/" || !isHere || m.describeVolumePath(dir) != "data" {
			continue
		}

		if slices.ContainsFunc(m.listShares(), func(s fstabEntry) bool { return pathtree.IsWithin(dir, s.target) }) {
			continue // on a server
		}

		a := asset{loss: "volume:" + o.Name, dir: dir}
		if device, at := m.findMountOf(dir); device != nil && !slices.Contains(erased, m.devices.DiskOf(device.Name)) {
			a.keptMount = at
		}
		assets = append(assets, a)
	}
	return assets
}

// isSystemDir reports whether dir overlaps a directory that every installation creates.
func isSystemDir(dir string) bool {
	systemDirs := []string{
		"/boot", "/efi", "/etc", "/run", "/sys", "/tmp", "/usr", "/var/crash", "/var/log", "/var/tmp", "/var/lib/etcd",
		"/var/lib/kubelet", "/var/lib/containerd", "/var/lib/containers", "/var/lib/docker",
	}
	overlaps := func(systemDir string) bool {
		return pathtree.IsWithin(dir, systemDir) || pathtree.IsWithin(systemDir, dir)
	}
	return slices.ContainsFunc(systemDirs, overlaps)
}

// listDataAssets returns the mounted file systems of a disk that do not belong to the system.
func listDataAssets(disk *blockdev.Device, isKnown func(uuid string) bool) (assets []asset) {
	disk.WalkTree(func(d *blockdev.Device) {
		if path.IsAbs(d.Mount) && !isSystemDir(d.Mount) && d.Bind != "/" && isKnown(d.UUID) {
			assets = append(assets, asset{loss: "data:" + d.Mount, dir: d.Mount})
		}
	})
	return assets
}

func (m *Machine) hasRedundantRoot() (found bool) {
	for _, d := range m.devices.ListDevices("") {
		if strings.HasPrefix(d.Type, "raid") && d.Type != "raid0" {
			d.WalkTree(func(top *blockdev.Device) { found = found || top.Mount == "/" })
		}
	}
	return found
}

// listRequiredFiles returns the paths in dir. An older backup must have only the directory.
func (m *Machine) listRequiredFiles(dir string, mayBeOlder bool) []string {
	if dir == "" {
		return nil
	}
	names := m.filesUnder(dir)
	if mayBeOlder {
		return names[:min(1, len(names))]
	}
	return names
}

// isInBackup reports whether a manifest has the files in dir. The entries of a sealed backup are
// unknown, so its files are checked only when the node returns to service.
func (m *Machine) isInBackup(dir string, manifest []byte, mayBeOlder bool) bool {
	var saved backup.Manifest
	if err := json.Unmarshal(manifest, &saved); err != nil {
		return saved.Sealed != nil
	}
	if saved.Sealed != nil {
		return true
	}

	sums := map[string]string{}
	for _, e := range saved.Entries {
		sums["/"+e.Path] = e.SHA256
	}

	names := m.listRequiredFiles(dir, mayBeOlder)
	if len(names) == 0 { // a test has mounted a device without creating its mount point
		_, hasParent := sums[path.Dir(dir)]
		containsDir := func(p string) bool { return pathtree.IsWithin(dir, "/"+p) }
		return hasParent || slices.ContainsFunc(saved.Absent, containsDir)
	}

	for _, name := range names {
		sum, found := sums[name]
		if !found {
			return false
		}
		file := m.files[name]
		if !mayBeOlder && file.Mode.IsRegular() && sum != fmt.Sprintf("%x", sha256.Sum256(file.Data)) {
			return false
		}
	}
	return true
}

// checkAssetsRestored checks a machine that a run returns to service.
func (m *Machine) checkAssetsRestored() {
	for _, a := range m.assets.pending {
		isMissing := slices.ContainsFunc(a.files, func(name string) bool { return m.files[name] == nil })
		if a.loss == mirrorLoss {
			isMissing = !m.hasRedundantRoot()
		}
		if isMissing && !m.wasGivenUpLater(a) {
			m.cluster.addViolation("I24", "%s returns to service without %s, and without consent", m.node.Name, a.loss)
		}
	}
	m.assets.pending = nil
}

// wasGivenUpLater reports whether a run since the wipe has accepted the loss, or has chosen a
// different backup from the one that the wipe relied on.
func (m *Machine) wasGivenUpLater(a asset) bool {
	for _, r := range slices.Backward(m.cluster.loadRuns(m.node.Name)) {
		acceptsLostMount := a.keptMount != "" && r.accepts("mount:"+a.keptMount)
		if r.accepts(a.loss) || acceptsLostMount {
			return true
		}
		if r.Run == a.erasedBy {
			break
		}
		if a.dir != "" && a.keptMount == "" && r.consent().Backup != "" {
			return true
		}
	}
	return false
}

// checkLossOfOSDsAccepted checks a boot that erases the OSDs of a node during a run.
func (c *Cluster) checkLossOfOSDsAccepted(node string) {
	runs := c.loadRuns(node)
	if !slices.ContainsFunc(runs, runRecords.isOpenForWriting) || slices.ContainsFunc(runs, givesUpOSDs) {
		return
	}

	hasData := func(id int) bool { return !c.ceph.IsOSDDataMoved(id) }
	if slices.ContainsFunc(c.ceph.OSDsOf(node), hasData) {
		c.addViolation("I24", "the OSDs of %s are erased without consent", node)
	}
}

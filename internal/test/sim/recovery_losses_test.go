package sim_test

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// newSequence adds local volumes, repairs by hand and backups that vanish to a basic sequence. They
// have a random source of their own, so that the seeds of basic sequences keep their meaning.
func newSequence(seed uint64) sequence {
	s := newBasicSequence(seed)
	rng := rand.New(rand.NewPCG(seed, 24))
	s.isBasic = false

	insert := func(actions ...action) {
		at := pickOne(rng, 0, len(s.actions), rng.IntN(len(s.actions)+1))
		s.actions = slices.Insert(s.actions, at, actions...)
	}
	switch rng.IntN(6) {
	case 0:
		insert(s.drawRepairAfterConsent(rng)...)
	case 1:
		insert(s.drawVanishingInRebuild(rng)...)
	}

	events := []action{(*nodeModel).repairByHand, loseBackups(rng.IntN(2) == 0)}
	s.hasVolumes = s.role != lifecycle.Storage && rng.IntN(2) == 0
	if s.hasVolumes {
		events = append(events, addVolume(keptDir), addVolume(unsavedDir))
	}
	for _, event := range events {
		if rng.IntN(4) == 0 {
			s.actions = slices.Insert(s.actions, rng.IntN(len(s.actions)+1), event)
		}
	}

	if s.hasVolumes {
		ofNode := addVolume(pickOne(rng, keptDir, unsavedDir))
		ofPeer := addVolume(pickOne(rng, keptDir, unsavedDir))
		s.actions = slices.Insert(s.actions, 0, ofNode, onPeer(ofPeer))
	}
	if s.layout.Kubeadm {
		s.addUnsavedFiles()
	}
	return s
}

// drawRepairAfterConsent returns a job that stops early, mostly with consent for a dead node. An
// operator returns the node to service, and it may die again before the job is continued.
func (s sequence) drawRepairAfterConsent(rng *rand.Rand) []action {
	r := request{op: ncn.OpRebuild, asJob: true, consents: true, fault: drawFault(rng)}
	r.fault.at /= 2
	die := powerAction(power.ActionOff)
	return []action{
		request{op: ncn.OpBackup}.sendTo, pickOne(rng, die, die, die, editFile(0)), r.sendTo,
		(*nodeModel).repairByHand, passTime(pickOne(rng, time.Minute, time.Minute, 60*day)),
		pickOne(rng, die, die, (*nodeModel).breakLogin, editFile(1)), (*nodeModel).continueLast,
	}
}

// drawVanishingInRebuild returns a rebuild whose backup vanishes during an interruption.
func (s sequence) drawVanishingInRebuild(rng *rand.Rand) []action {
	r := request{op: ncn.OpRebuild, asJob: true, consents: true, fault: drawFault(rng), guess: rng.IntN(3)}
	r.fault.step = pickOne(rng, "", "restore", pickOne(rng, s.stepsThatDestroy()...))
	return []action{
		request{op: ncn.OpBackup}.sendTo, editFile(0), r.sendTo,
		loseBackups(rng.IntN(2) == 0), (*nodeModel).continueLast,
	}
}

// repairByHand turns the node on, and repairs its access. A node that still has its files returns
// to service, and gets newer ones.
func (m *nodeModel) repairByHand() {
	m.counts["repairs by hand"]++
	wasServing := m.isServing()
	if !m.machine.IsUp() {
		m.takeDownManually("boot from the disk", keepsDisks, func() { // the boot service does not see that boot
			m.pressPower(power.ActionOff)
			if !m.layout.NoBMC {
				fromDisk := power.Boot{Device: power.Disk, EFI: true}
				require.NoError(m.t, power.SetBoot(m.ctx, m.cluster.Power(), m.bmc(), fromDisk))
			}
			m.pressPower(power.ActionOn)
		})
	}
	if !m.machine.IsUp() {
		return
	}

	m.repairAccess()
	if f := m.files[0]; !m.isInCluster() || !m.isOnNode(f.path, f.newestVersion().text) {
		return
	}

	if n, _ := m.cluster.Kubernetes().Node(m.node); n.Unschedulable {
		m.actManually("uncordon", keepsDisks, func() {
			m.cluster.Kubernetes().ChangeNode(m.node, func(n *kube.Node) { n.Unschedulable = false })
		})
	}
	if !wasServing && m.isServing() {
		m.counts["repairs by hand that returned a node to service"]++
	}

	editFile(0)(m)
	m.fillVolumes()
}

// loseBackups deletes the newest backup, or all, as the expiry rule of a bucket or an operator
// does.
func loseBackups(all bool) action {
	return func(m *nodeModel) {
		prefixes := m.listBackups()
		if len(prefixes) == 0 {
			return
		}

		which := "all"
		if !all {
			prefixes = []string{slices.Max(prefixes)}
			which = "the newest"
		}

		m.logf("%s: these backups vanish: %s", m.node, prefixes)
		m.counts["vanished backups: "+which]++
		m.hasLostBackups = true
		for _, prefix := range prefixes {
			objects, err := m.cluster.Backups().List(m.ctx, prefix+"/")
			require.NoError(m.t, err)
			for _, o := range objects {
				require.NoError(m.t, m.cluster.Backups().Delete(m.ctx, o.Key))
			}
		}

		for _, f := range m.files {
			if v := &f.versions[len(f.versions)-1]; v.isPending && !v.hasVanished && !m.isSaved(f, *v) {
				v.hasVanished = true
				m.counts["vanished backups: texts that an erased node had to get back"]++
			}
		}

		m.checkNothingDestroyed(func(fileVersion) bool { return true })
		m.forgetDestroyedVolumes()
	}
}

// The parent directories of local volumes. Backups include only keptDir.
const (
	keptDir    = "/srv/kept"
	unsavedDir = "/srv/unsaved"
)

// localVolume is a bound PersistentVolume on the root file system. Its only file contains its name.
type localVolume struct {
	name, dir string
	hasData   bool
	filledAt  int // serial of the model
}

func (v *localVolume) file() string { return v.dir + "/table" }

func addVolume(parent string) action {
	return func(m *nodeModel) {
		if !m.isServing() {
			return
		}

		v := &localVolume{name: m.newName("pv")}
		v.dir = parent + "/" + v.name

		m.counts["volumes in "+parent]++
		m.volumes = append(m.volumes, v)
		require.NoError(m.t, m.machine.AddLocalVolume(v.name, v.dir))
		m.fillVolumes()
	}
}

// fillVolumes simulates the pods of a node in service, which write new data to empty volumes.
func (m *nodeModel) fillVolumes() {
	if !m.isServing() {
		return
	}
	for _, v := range m.volumes {
		v.hasData = true
		if m.isOnNode(v.file(), v.name) {
			continue
		}

		v.filledAt = m.serial
		m.actManually("fill the volume "+v.dir, keepsDisks, func() {
			file := fakes.File{Mode: 0o600, Data: []byte(v.name), ModTime: time.Now()}
			require.NoError(m.t, m.machine.PutFile(v.file(), file))
		})
	}
}

func (m *nodeModel) isVolumeSaved(v *localVolume) bool {
	return m.isSaved(&trackedFile{path: v.file()}, fileVersion{text: v.name})
}

// forgetDestroyedVolumes updates the oracle after a loss that no command has caused.
func (m *nodeModel) forgetDestroyedVolumes() {
	for _, v := range m.volumes {
		if v.hasData {
			v.hasData = m.isOnNode(v.file(), v.name) || m.isVolumeSaved(v)
		}
	}
}

// checkVolumes applies the oracle to the volumes after a command.
func (m *nodeModel) checkVolumes(d decision, isRebuilt bool) {
	for _, v := range m.volumes {
		switch {
		case !v.hasData:
		case m.isOnNode(v.file(), v.name):
			if isRebuilt {
				m.counts["volumes that a rebuild brought back"]++
			}
		case d.accepted["volume:"+v.name].serial > v.filledAt:
			v.hasData = false
			m.counts["volumes that were erased with consent"]++
		case isRebuilt || !m.isVolumeSaved(v):
			m.recordViolation("volume lost", "%s has lost %s or will, and nobody has accepted that", m.node, v.dir)
		}
	}
}

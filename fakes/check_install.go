package fakes

import (
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/disks"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn"
)

// installerKind says whether an installer has waited for permission to erase the disks.
type installerKind int

const (
	admittedInstaller  installerKind = iota // runs guard.sh, and the boot server has admitted it
	unguardedInstaller                      // started by a build flag
)

// checkInstallerMayErase checks the first write of the installer on a kubeadm machine. It reads the
// journal and the store, independently of packages ncn and netboot.
func (m *Machine) checkInstallerMayErase(disks []*blockdev.Device, kind installerKind) {
	wasAdmitted := kind == admittedInstaller
	c := m.cluster
	name := m.node.Name
	run, found := m.findInstallingRun()
	isByHand := !wasAdmitted && m.kubeadm.armedBy == "" && c.mayStayArmed[name]
	if !found || isByHand {
		c.checkArmedBootHasRun(m)
		return
	}

	if wasAdmitted && run.State != lifecycle.StateOpen {
		c.addViolation("I14", "%s is erased after run %s has ended", name, run.Run)
	}
	if !wasAdmitted {
		c.checkArmedBootHasRun(m)
	}

	m.checkHasPermit(run.Run, "erases")
	m.checkNotErasedByRetry()
	m.checkLossesAccepted(disks)
	c.checkNothingDroppedBeforeErasing(m, run.Run)

	c.eraseCounts[run.Run]++
	if wasAdmitted && c.eraseCounts[run.Run] > 1 {
		c.addViolation("I5", "the order of run %s erased %s twice", run.Run, name)
	}
	if uuid := m.kubeadm.order.UUID; wasAdmitted && uuid != "" && uuid != m.uuid {
		c.addViolation("I2", "%s is erased with the board %s, but the plan has %s", name, m.uuid, uuid)
	}
	if slices.ContainsFunc(c.etcd.PeekMembers(), func(member etcd.Member) bool { return member.Name == name }) {
		c.addViolation("I1", "the master %s is erased while it is a member of etcd", name)
	}

	permit := c.newestPermit(name)
	if permit.Backup != ncn.NoFiles {
		if err := c.verifyBackupChecksum(permit.Backup); err != nil {
			c.addViolation("I4", "erasing began on %s without a backup that can be read back: %v", name, err)
		}
	}
	for _, disk := range disks {
		m.checkDiskMayBeErased(run, permit, disk, wasAdmitted)
	}
}

// findInstallingRun returns the run that has armed the machine. If a program has its own installer,
// that is the node's newest rebuild.
func (m *Machine) findInstallingRun() (run nodeRun, found bool) {
	for _, r := range slices.Backward(m.cluster.loadNodeRuns(m.node.Name)) {
		mayHaveArmed := m.kubeadm.armedBy == "" && r.hasStep(stepid.Arm) && !r.ReadOnly
		if r.Run == m.kubeadm.armedBy || mayHaveArmed {
			return r, true
		}
	}
	return nodeRun{}, false
}

// checkDiskMayBeErased checks I3. Only an operator can give up a data disk: by its name, or by
// accepting its loss.
func (m *Machine) checkDiskMayBeErased(run nodeRun, permit storedPermit, disk *blockdev.Device, wasAdmitted bool) {
	isDisk := func(id string) bool { return id == m.diskID(disk) || id == "serial-"+disk.Serial }
	if wasAdmitted && !slices.ContainsFunc(permit.Disks, isDisk) {
		m.cluster.addViolation("I3", "%s of %s is erased, but the permit does not list it", disk.Name, m.node.Name)
	}

	isTwin := func(other *blockdev.Device) bool { return other != disk && m.diskID(other) == m.diskID(disk) }
	if wasAdmitted && slices.ContainsFunc(m.devices.Disks, isTwin) {
		m.cluster.addViolation("I3", "%s of %s is erased, but another disk has the same ID", disk.Name, m.node.Name)
	}

	isAccepted := run.accepts("disk:") || run.accepts("data:")
	if disks.HasData(disk) && !slices.ContainsFunc(run.consent().Disks, isDisk) && !isAccepted {
		m.cluster.addViolation("I3", "the data disk %s of %s is erased", disk.Name, m.node.Name)
	}
}

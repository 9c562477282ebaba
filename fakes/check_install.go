package fakes

import (
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/disks"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// checkInstallerMayErase checks the first write of the installer on a kubeadm machine. It reads the
// journal and the store, independently of packages ncn and netboot.
func (m *Machine) checkInstallerMayErase(disks []*blockdev.Device, hasAsked bool) {
	c, name := m.c, m.node.Name
	run, found := m.findInstallingRun()
	isByHand := !hasAsked && m.kubeadm.armedBy == "" && c.mayStayArmed[name]
	if !found || isByHand {
		c.checkArmedBootHasRun(m)
		return
	}
	if hasAsked && run.State != lifecycle.StateOpen {
		c.addViolation("I14", "%s is erased after run %s has ended", name, run.Run)
	}
	if !hasAsked {
		c.checkArmedBootHasRun(m)
	}
	m.checkHasPermit(run.Run, "erases")
	m.checkNotErasedByRetry()
	m.checkLossesAccepted(disks)
	c.checkNothingDroppedBeforeErasing(m, run.Run)
	if c.eraseCounts[run.Run]++; hasAsked && c.eraseCounts[run.Run] > 1 {
		c.addViolation("I5", "the order of run %s erased %s twice", run.Run, name)
	}
	if uuid := m.kubeadm.order.UUID; hasAsked && uuid != "" && uuid != m.uuid {
		c.addViolation("I2", "%s is erased with the board %s, but the plan has %s", name, m.uuid, uuid)
	}
	if slices.ContainsFunc(c.etcd.PeekMembers(), func(member etcd.Member) bool { return member.Name == name }) {
		c.addViolation("I1", "the master %s is erased while it is a member of etcd", name)
	}
	permit := append(c.readPermits(name), storedPermit{})[0]
	if permit.Backup != ncn.NoFiles {
		if err := c.verifyBackupChecksum(permit.Backup); err != nil {
			c.addViolation("I4", "erasing began on %s without a backup that can be read back: %v", name, err)
		}
	}
	for _, disk := range disks {
		m.checkDiskMayBeErased(run, permit, disk, hasAsked)
	}
}

// findInstallingRun returns the run that has armed the machine. If a program has its own installer,
// that is the node's newest rebuild.
func (m *Machine) findInstallingRun() (run nodeRun, found bool) {
	for _, r := range slices.Backward(m.c.loadNodeRuns(m.node.Name)) {
		hasArmStep := slices.ContainsFunc(r.Steps, func(s journal.StepStatus) bool { return s.ID == stepid.Arm })
		if r.Run == m.kubeadm.armedBy || m.kubeadm.armedBy == "" && hasArmStep && !r.ReadOnly {
			return r, true
		}
	}
	return nodeRun{}, false
}

// checkDiskMayBeErased checks I3. Only an operator can give up a data disk: by its name, or by
// accepting its loss.
func (m *Machine) checkDiskMayBeErased(run nodeRun, permit storedPermit, disk *blockdev.Device, hasAsked bool) {
	isDisk := func(id string) bool { return id == m.diskID(disk) || id == "serial-"+disk.Serial }
	if hasAsked && !slices.ContainsFunc(permit.Disks, isDisk) {
		m.c.addViolation("I3", "%s of %s is erased, but the permit does not list it", disk.Name, m.node.Name)
	}
	isTwin := func(other *blockdev.Device) bool { return other != disk && m.diskID(other) == m.diskID(disk) }
	if hasAsked && slices.ContainsFunc(m.devices.Disks, isTwin) {
		m.c.addViolation("I3", "%s of %s is erased, but another disk has the same ID", disk.Name, m.node.Name)
	}
	isAccepted := run.accepts("disk:") || run.accepts("data:")
	if disks.HasData(disk) && !slices.ContainsFunc(run.consent().Disks, isDisk) && !isAccepted {
		m.c.addViolation("I3", "the data disk %s of %s is erased", disk.Name, m.node.Name)
	}
}

package fakes

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/cmdline"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// planFacts has the facts of a run that the checks need. All plans that erase disks have these
// fields.
type planFacts struct {
	WipeTargets []struct {
		ID string `json:"id"`
	} `json:"wipeTargets"`
	System []struct { // disks of the running system, whose tables a storage node's wipe erases
		ID string `json:"id"`
	} `json:"system"`
	Backup string `json:"backup"`
}

// checkDiskEraseInvariants checks a command that erases something on a disk.
func (c *Cluster) checkDiskEraseInvariants(m *Machine, d *blockdev.Device) {
	wipe := c.activeWipe
	if wipe == nil {
		wipe = m.findRunningWipe()
	}
	if wipe == nil {
		return
	}
	records := c.readRecords(wipe.by.Run)
	if len(records) == 0 || records[0].Plan == nil {
		return
	}

	if last := records[len(records)-1]; last.Type == journal.RecordEnd {
		c.addViolation("I14", "%s of %s is erased after the requesting run has ended", d.Name, m.node.Name)
	}
	plan := records[0].Plan
	if plan.Target != m.node.Name {
		c.addViolation("I2", "the run for %s erases %s of %s", plan.Target, d.Name, m.node.Name)
	}

	var facts planFacts
	if json.Unmarshal(plan.Facts, &facts) != nil {
		return
	}
	targets := map[string]bool{}
	for _, v := range facts.WipeTargets {
		targets[v.ID] = true
	}
	for _, v := range facts.System {
		targets[v.ID] = targets[v.ID] || m.node.Role == lifecycle.Storage
	}
	if disk := m.devices.DiskOf(d.Name); disk != nil && !targets[m.diskID(disk)] {
		c.addViolation("I3", "%s of %s is erased, but the plan does not list it", disk.Name, m.node.Name)
	}

	// The remaining checks apply only to the first write of a wipe.
	if wipe.erasing {
		return
	}
	wipe.erasing = true
	m.checkHasPermit(wipe.by.Run, "erases")
	m.checkNotErasedByRetry()
	c.checkMasterMayStop(m, "is erased")
	m.checkNoEvictablePods(parseStopRequest(plan.Args).Drain, "is erased")
	c.checkCanBootAgain(m, plan)
	c.checkNothingDroppedBeforeErasing(m, wipe.by.Run)
	m.checkLossesAccepted(m.devices.Disks)
	c.noteChangeOfNode(wipe.by)
	c.checkDisksAndBackupBeforeWipe(m, wipe, plan, targets, facts.Backup)
}

// checkDisksAndBackupBeforeWipe checks the state of the machine and the backup at the first write
// of a wipe.
func (c *Cluster) checkDisksAndBackupBeforeWipe(
	m *Machine, wipe *wipeProcess, plan *journal.PlanRecord, targets map[string]bool, prefix string,
) {
	for _, disk := range m.devices.Disks {
		if !targets[m.diskID(disk)] {
			continue
		}
		if m.devices.IsInUse(disk) && m.node.Role != lifecycle.Storage {
			c.addViolation("I3", "erasing began on %s while %s was in use", m.node.Name, disk.Name)
		}
		disk.WalkTree(func(d *blockdev.Device) {
			if !isKnownDiskSignature(d.Signature) {
				c.addViolation("I3", "erasing began on %s while %s carried the unknown signature %s", m.node.Name,
					d.Name, d.Signature)
			}
		})
	}

	hasBackup := slices.ContainsFunc(plan.Steps, func(s journal.StepRecord) bool { return s.ID == stepid.Backup })
	if hasBackup {
		if err := c.verifyBackupChecksum(prefix); err != nil {
			c.addViolation("I4", "erasing began on %s without a backup that can be read back: %v", m.node.Name, err)
		}
	}

	key := wipe.by.Run + " on " + m.bootID
	c.eraseCounts[key]++
	if c.eraseCounts[key] > 1 {
		c.addViolation("I5", "the wipe of run %s erased %s twice on one boot", wipe.by.Run, m.node.Name)
	}
}

// checkArmedBootHasRun checks a node that erased itself because it booted while armed.
func (c *Cluster) checkArmedBootHasRun(m *Machine) {
	if c.wasChangedFromUnknownJournal(m) {
		return // that run may be responsible
	}
	if !c.mayStayArmed[m.node.Name] && !hasResponsibleRun(c.loadRuns(m.node.Name), m.node.Name) {
		c.addViolation("I7", "%s booted while armed and erased itself, and no run is responsible for it", m.node.Name)
	}
}

// diskID returns the WWN, or the serial number if the WWN is missing or shared with another disk.
func (m *Machine) diskID(d *blockdev.Device) string {
	sharesWWN := func(other *blockdev.Device) bool { return other.WWN == d.WWN && other.Serial != d.Serial }
	if d.WWN != "" && !slices.ContainsFunc(m.devices.Disks, sharesWWN) {
		return "wwn-" + d.WWN
	}
	return "serial-" + d.Serial
}

func isKnownDiskSignature(s string) bool {
	switch s {
	case "", "gpt", "dos", "LVM2_member", "linux_raid_member", "xfs", "ext4", "vfat", "squashfs", "swap", "crypto_LUKS":
		return true
	}
	return false
}

// verifyBackupChecksum checks the hash of a stored archive against its manifest, independently of
// package backup.
func (c *Cluster) verifyBackupChecksum(prefix string) error {
	var manifest backup.Manifest
	if err := json.Unmarshal(c.readBackupObject(prefix+"/manifest.json"), &manifest); err != nil {
		return fmt.Errorf("read the manifest: %w", err)
	}

	archive := c.readBackupObject(prefix + "/" + manifest.Archive)
	if sum := fmt.Sprintf("%x", sha256.Sum256(archive)); sum != manifest.ArchiveSHA256 {
		return fmt.Errorf("the archive's checksum is %s, but the manifest has %s", sum, manifest.ArchiveSHA256)
	}
	return nil
}

// readBackupObject returns the stored object, or nil.
func (c *Cluster) readBackupObject(key string) []byte {
	if c.watchedBackups == nil {
		return c.objects[key].data
	}

	r, err := c.watchedBackups.Get(context.Background(), key)
	if err != nil {
		return nil
	}
	defer r.Close()
	data, _ := io.ReadAll(r)
	return data
}

// findRunningWipe returns the wipe that a shell is running on the machine, found by its token and
// state files, or nil.
func (m *Machine) findRunningWipe() *wipeProcess {
	for _, name := range m.filesUnder(strings.TrimSuffix(wipeDir, "/")) {
		run, isToken := strings.CutSuffix(strings.TrimPrefix(name, wipeDir), "/token")
		if !isToken {
			continue
		}
		state, _ := m.readFile(wipeDir + run + "/state")
		hasLine := func(prefix string) bool { return strings.Contains("\n"+string(state), "\n"+prefix) }
		if hasLine("done") || hasLine("failed") || hasLine("refused") {
			continue
		}

		key := run + " on " + m.bootID
		if m.wipes[key] == nil {
			if m.wipes == nil {
				m.wipes = map[string]*wipeProcess{}
			}
			m.wipes[key] = &wipeProcess{machine: m, by: lifecycle.Execution{Run: run}}
		}
		return m.wipes[key]
	}
	return nil
}

// checkCanBootAgain checks I16 at the first write of a wipe.
func (c *Cluster) checkCanBootAgain(m *Machine, plan *journal.PlanRecord) {
	name := m.node.Name
	params, _ := c.bss.KernelCommandLine(m.node.XName)
	image := cmdline.Value(params, "metal.server")
	var args struct {
		Image *bss.Image `json:"image"`
	}
	if json.Unmarshal(plan.Args, &args) == nil && args.Image != nil {
		image = args.Image.MetalServerURL("")
	}

	if !c.hasBootImage(image) {
		c.addViolation("I16", "%s is erased, and its image %s does not exist", name, image)
	}
	if !c.hasS3ServerExcept(m) {
		c.addViolation("I16", "%s is erased, and no other node serves the S3 address", name)
	}
	// A source that has just failed may have been up at the last check.
	if source := m.findDownBootDependency(); source != nil && c.clock.Now().Sub(source.downSince) > time.Minute {
		c.addViolation("I16", "%s is erased while %s is down, which its first boot needs", name, source.node.Name)
	}

	setsOverride := func(call Call) bool { return call.Op == PowerSetBoot && call.Host == name }
	if !m.isNetworkFirst && !slices.ContainsFunc(c.writeCalls, setsOverride) {
		c.addViolation("I16", "%s is erased, and its BMC has never accepted a boot override", name)
	}
}

// checkNoOSDDataLost checks the OSDs of a node after a boot that erased the node's disks. Their
// data must have moved, unless the data cannot move, other nodes have them, and an open run has
// consent for the loss.
func (c *Cluster) checkNoOSDDataLost(node string) {
	if c.ceph.AreLostOSDsRedundant(node) && slices.ContainsFunc(c.loadRuns(node), givesUpOSDs) {
		return
	}
	for _, id := range c.ceph.OSDsOf(node) {
		if !c.ceph.IsOSDDataMoved(id) {
			c.addViolation("I3", "a boot of %s destroyed osd.%d, which had the only copy of its data", node, id)
		}
	}
}

// givesUpOSDs reports whether a run is open, and may destroy the OSDs of its node.
func givesUpOSDs(run runRecords) bool {
	return run.State == lifecycle.StateOpen && run.accepts(ncn.LossOSDs)
}

package fakes

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes/internal/cmdline"
	"github.com/ncnkit/lifecycle/power"
)

// Violation reports that the program under test has broken an invariant. The package documentation lists the invariants.
type Breach struct {
	Invariant string // the invariant's ID, such as "I3"
	Detail    string
}

func (b Breach) String() string { return b.Invariant + " broken: " + b.Detail }

func (c *Cluster) addViolation(invariant, format string, args ...any) {
	b := Breach{invariant, fmt.Sprintf(format, args...)}
	if !slices.Contains(c.violations, b) {
		c.violations = append(c.violations, b)
	}
}

// RegisterSecret registers a value that must not appear in any journal record (I13).
func (c *Cluster) Secret(value string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.secrets = append(c.secrets, value)
}

// RestrictWritesTo sets the nodes that the program may change. A change of any other node violates I10. Without names, no node may be changed. By default, all nodes may be changed.
func (c *Cluster) Confine(names ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.confined, c.confinedTo = true, names
}

// Check returns the violations so far, without duplicates. The checks that need a run's records use [Cluster.Journal], or the journal of [Cluster.WatchStores].
func (c *Cluster) Check() []Breach {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.runDueTimers()
	runs := c.loadRuns("")
	for _, m := range c.sortedMachines() {
		m.checkNotReportedUp()
		params, _ := c.bss.CommandLine(m.node.XName)
		if cmdline.NoWipe(params) != "1" && !c.mayStayArmed[m.node.Name] && !hasResponsibleRun(runs, m.node.Name) {
			c.addViolation("I7", "%s is armed (metal.no-wipe is not 1), and no run is responsible for it", m.node.Name)
		}
	}
	rebuilt := map[string]bool{} // nodes that a run may have removed temporarily from Kubernetes
	for _, r := range runs {
		rebuilt[r.Target] = rebuilt[r.Target] || r.State == lifecycle.Open && !r.ReadOnly
	}
	for _, r := range runs {
		c.checkRunRecords(r)
		if !rebuilt[r.Target] {
			c.checkAdminCordonKept(r.Status)
		}
	}
	return slices.Clone(c.violations)
}

// WatchStores sets the journal and the backup store that the checks read. Call WatchStores if other processes change the cluster over the network, because these do not use the cluster's own journal and store. Network calls do not name their run, so I6, I9, I10 and I14 are not checked for them. Wipes are identified by their tokens.
func (c *Cluster) Watch(journal lifecycle.Journal, backups backup.Store) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.watchedJournal, c.watchedBackups = journal, backups
}

// findRunningWipe returns the wipe that a shell is running on the machine, found by its token and state files, or nil.
func (m *Machine) findRunningWipe() *wipeProcess {
	for _, name := range m.filesUnder(strings.TrimSuffix(wipeDir, "/")) {
		run, isToken := strings.CutSuffix(strings.TrimPrefix(name, wipeDir), "/token")
		if !isToken {
			continue
		}
		state, _ := m.readFile(wipeDir + run + "/state")
		if l := "\n" + string(state); strings.Contains(l, "\ndone") || strings.Contains(l, "\nfailed") || strings.Contains(l, "\nrefused") {
			continue
		}
		key := run + " on " + m.bootID
		if m.wipes[key] == nil {
			if m.wipes == nil {
				m.wipes = map[string]*wipeProcess{}
			}
			m.wipes[key] = &wipeProcess{m: m, by: lifecycle.Execution{Run: run}}
		}
		return m.wipes[key]
	}
	return nil
}

// runRecords is a run's state when the checks last read the journal.
type runRecords struct {
	lifecycle.Status
	records []lifecycle.Record
}

// loadRuns returns all runs, or those for one node.
func (c *Cluster) loadRuns(node string) []runRecords {
	heads, _ := c.watchedJournal.Find(context.Background(), lifecycle.Query{Target: node})
	var all []runRecords
	for _, h := range slices.Backward(heads) {
		last := c.runCache[h.Run]
		if h.Err != nil || h.Kind == "" {
			continue
		}
		if h.Rev != int64(len(last.records)) {
			records, err := c.watchedJournal.Records(context.Background(), h.Run)
			if err != nil {
				continue
			}
			last = runRecords{lifecycle.Summarize(records), records}
			c.runCache[h.Run] = last
		}
		all = append(all, last)
	}
	return all
}

// hasResponsibleRun reports whether a run is responsible for the armed node: an open run, a run that needs a human, or a completed wipe.
func hasResponsibleRun(runs []runRecords, node string) bool {
	for _, s := range runs {
		wiped := s.Kind == "ncn.wipe" && s.State == lifecycle.Done // a wipe leaves the node armed, as documented
		if s.Target == node && !s.ReadOnly && (s.State == lifecycle.Open || s.State == lifecycle.NeedsHuman || wiped) {
			return true
		}
	}
	return false
}

func (c *Cluster) checkRunRecords(s runRecords) {
	for _, step := range s.Steps {
		if step.Begun && s.State != lifecycle.Open {
			c.addViolation("I14", "run %s ended %s, and its step %s has an intent without a result", s.Run, s.State, step.ID)
		}
	}
	if m := c.machines[s.Target]; m != nil && s.State == lifecycle.Done && m.pendingPower != "" && m.pendingPowerBy.Run == s.Run {
		c.addViolation("I9", "run %s is done, but never verified that %s turned %s", s.Run, s.Target, m.pendingPower)
	}
	before, acted := c.generationAtStart[s.Run]
	if m := c.machines[s.Target]; m != nil && s.State == lifecycle.Done && s.Kind == "ncn.rebuild" && acted && m.generation == before &&
		slices.ContainsFunc(s.Steps, func(s lifecycle.StepStatus) bool { return s.ID == "power-on" }) {
		c.addViolation("I12", "the rebuild of %s is done, but the node was not reinstalled", s.Target)
	}
	if len(c.secrets) == 0 {
		return
	}
	text, _ := json.Marshal(s.records)
	for _, secret := range c.secrets {
		if bytes.Contains(text, []byte(secret)) {
			c.addViolation("I13", "the journal of run %s contains a secret", s.Run)
		}
	}
}

// checkWriteCall checks a call before it changes something.
func (c *Cluster) checkWriteCall(call Call) {
	m := c.machines[call.Host]
	if call.Op == Exec && slices.Contains([]string{pullImageCommand, scontrolUpdate, "ncn.promote", "ncn.spire-join", "ncn.ceph-noout", "ncn.ceph-osd", "ncn.ceph-return", "ncn.csm-script", "ncn.ceph-monitoring"}, call.Name) || call.By.Step == "preload-images" {
		m = nil // these commands run on, or change, other nodes than the run's
	}
	isSitesOwn := strings.HasPrefix(call.Name, "site.") && call.By.Run != "" && call.By.Target != call.Host
	if isSitesOwn || call.Name == "ncn.ceph-archive" || call.Name == "ncn.docs" && call.By.Step == "first-master" {
		m = nil // these commands do not run on the run's node either
	}
	if m != nil {
		m.recordRestartCommand(call)
	}
	if m != nil && call.Op == PowerSet {
		c.checkPowerCommand(m, call)
	}
	if m != nil && c.confined && !slices.Contains(c.confinedTo, call.Host) {
		c.addViolation("I10", "%s on %s, which was not selected", strings.TrimSpace(string(call.Op)+" "+call.Name), call.Host)
	}
	if m != nil && (call.Op == BSSPatch || call.Op == BSSPut) && call.Detail != "" && cmdline.Value(call.Detail, "metal.no-wipe") == "" {
		c.addViolation("I7", "the boot parameters of %s were written without metal.no-wipe, which arms it", call.Host)
	}
	if call.By.Run == "" {
		return
	}
	if _, seen := c.generationAtStart[call.By.Run]; m != nil && !seen {
		c.generationAtStart[call.By.Run] = m.generation
	}
	if m != nil && call.By.Target != call.Host {
		c.addViolation("I2", "a step of the run for %s acts on %s: %s %s", call.By.Target, call.Host, call.Op, call.Name)
	}
	if call.Name == "ncn.wipe-start" {
		return // the machine itself refuses an old driver and a second wipe; checkDiskErase checks the disks
	}
	records, err := c.watchedJournal.Records(context.Background(), call.By.Run)
	if err != nil || len(records) == 0 {
		return
	}
	if last := records[len(records)-1]; last.Epoch > call.By.Epoch {
		c.addViolation("I6", "a driver of epoch %d acts on %s (%s %s) after epoch %d has taken over", call.By.Epoch, call.Host, call.Op, call.Name, last.Epoch)
	}
	begun := false
	for _, r := range records {
		if r.Step == call.By.Step {
			begun = r.Type == lifecycle.RecordIntent
		}
	}
	if m != nil && m.pendingPower != "" && m.pendingPowerBy.Run == call.By.Run {
		c.checkPowerStateVerified(m, records)
	}
	if !begun {
		c.addViolation("I14", "%s %s on %s in step %s, which has no open intent in the journal", call.Op, call.Name, call.Host, call.By.Step)
	}
}

// checkPowerStateVerified reports a violation if a power command's step was recorded as done before the new power state was read.
func (c *Cluster) checkPowerStateVerified(m *Machine, records []lifecycle.Record) {
	for _, r := range records {
		if r.Step == m.pendingPowerBy.Step && r.Epoch == m.pendingPowerBy.Epoch && r.Outcome == lifecycle.OutcomeDone {
			c.addViolation("I9", "step %s of the run for %s was recorded as done without verifying that the node turned %s", r.Step, m.node.Name, m.pendingPower)
		}
	}
}

func (c *Cluster) checkPowerCommand(m *Machine, call Call) {
	if call.Detail != string(power.ActionOn) && m.power == power.On && call.By.Run != "" {
		c.checkMasterMayStop(m, "is turned off")
		c.checkNoEvictablePods(m, call.By.Run, "is turned off")
	}
	switch call.Detail {
	case "on", "off":
		m.pendingPower, m.pendingPowerBy = power.State(call.Detail), call.By
		return
	}
	if m.powerReplyLost {
		c.addViolation("I9", "%s was sent again to %s after a lost reply, without reading the power state first", call.Detail, m.node.Name)
	}
	m.powerReplyLost = call.fault.loseReply
}

// notePowerStateRead records that a client has read the power state of a machine.
func (c *Cluster) notePowerStateRead(m *Machine) {
	m.powerReplyLost = false
	if m.pendingPower == "" || m.power != m.pendingPower {
		return
	}
	records, _ := c.watchedJournal.Records(context.Background(), m.pendingPowerBy.Run)
	c.checkPowerStateVerified(m, records)
	m.pendingPower = ""
}

// planFacts has the facts of a run that the checks need. All plans that erase disks have these fields.
type planFacts struct {
	WipeTargets []struct {
		ID string `json:"id"`
	} `json:"wipeTargets"`
	System []struct { // disks of the running system, whose tables a storage node's wipe erases
		ID string `json:"id"`
	} `json:"system"`
	Backup string `json:"backup"`
}

// checkDiskErase checks a command that erases something on a disk.
func (c *Cluster) checkDiskErase(m *Machine, d *Device) {
	p := c.activeWipe
	if p == nil {
		p = m.findRunningWipe()
	}
	if p == nil {
		return
	}
	records, err := c.watchedJournal.Records(context.Background(), p.by.Run)
	if err != nil || len(records) == 0 || records[0].Plan == nil {
		return
	}
	if last := records[len(records)-1]; last.Type == lifecycle.RecordEnd {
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
	victims := map[string]bool{}
	for _, v := range facts.WipeTargets {
		victims[v.ID] = true
	}
	for _, v := range facts.System {
		victims[v.ID] = victims[v.ID] || m.node.Role == lifecycle.Storage
	}
	if disk := m.diskOf(d.Name); disk != nil && !victims[diskID(disk)] {
		c.addViolation("I3", "%s of %s is erased, but the plan does not list it", disk.Name, m.node.Name)
	}
	if p.erasing {
		return
	}
	p.erasing = true
	c.checkMasterMayStop(m, "is erased")
	c.checkNoEvictablePods(m, p.by.Run, "is erased")
	c.checkCanBootAgain(m, plan)
	c.checkFirstErase(m, p, plan, victims, facts.Backup)
}

// checkFirstErase checks the state of the machine and the backup at the first write of a wipe.
func (c *Cluster) checkFirstErase(m *Machine, p *wipeProcess, plan *lifecycle.PlanRecord, victims map[string]bool, prefix string) {
	for _, disk := range m.disks {
		if !victims[diskID(disk)] {
			continue
		}
		if isDeviceInUse(disk) && m.node.Role != lifecycle.Storage {
			c.addViolation("I3", "erasing began on %s while %s was in use", m.node.Name, disk.Name)
		}
		disk.walkTree(func(d *Device) {
			if !isKnownSignature(d.Signature) {
				c.addViolation("I3", "erasing began on %s while %s carried the unknown signature %s", m.node.Name, d.Name, d.Signature)
			}
		})
	}
	hasBackup := slices.ContainsFunc(plan.Steps, func(s lifecycle.StepRecord) bool { return s.ID == "backup" })
	if hasBackup {
		if err := c.verifyBackup(prefix); err != nil {
			c.addViolation("I4", "erasing began on %s without a backup that can be read back: %v", m.node.Name, err)
		}
	}
	key := p.by.Run + " on " + m.bootID
	c.eraseCounts[key]++
	if c.eraseCounts[key] > 1 {
		c.addViolation("I5", "the wipe of run %s erased %s twice on one boot", p.by.Run, m.node.Name)
	}
}

// checkArmedBoot checks a node that erased itself because it booted while armed.
func (c *Cluster) checkArmedBoot(m *Machine) {
	if !c.mayStayArmed[m.node.Name] && !hasResponsibleRun(c.loadRuns(m.node.Name), m.node.Name) {
		c.addViolation("I7", "%s booted while armed and erased itself, and no run is responsible for it", m.node.Name)
	}
}

func diskID(d *Device) string {
	if d.WWN != "" {
		return "wwn-" + d.WWN
	}
	return "serial-" + d.Serial
}

func isKnownSignature(s string) bool {
	switch s {
	case "", "gpt", "dos", "LVM2_member", "linux_raid_member", "xfs", "ext4", "vfat", "squashfs", "swap", "crypto_LUKS":
		return true
	}
	return false
}

// verifyBackup checks the hash of a stored archive against its manifest, independently of package backup.
func (c *Cluster) verifyBackup(prefix string) error {
	var m backup.Manifest
	if err := json.Unmarshal(c.readBackupObject(prefix+"/manifest.json"), &m); err != nil {
		return fmt.Errorf("read the manifest: %w", err)
	}
	if sum := fmt.Sprintf("%x", sha256.Sum256(c.readBackupObject(prefix+"/"+m.Archive))); sum != m.ArchiveSHA256 {
		return fmt.Errorf("the archive's checksum is %s, but the manifest has %s", sum, m.ArchiveSHA256)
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

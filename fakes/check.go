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

// Breach is a violation of an invariant. The package documentation lists the invariants.
type Breach struct {
	Invariant string // "I3"
	Detail    string
}

func (b Breach) String() string { return b.Invariant + " broken: " + b.Detail }

func (c *Cluster) breach(invariant, format string, args ...any) {
	b := Breach{invariant, fmt.Sprintf(format, args...)}
	if !slices.Contains(c.breaches, b) {
		c.breaches = append(c.breaches, b)
	}
}

// Secret registers a value that must not appear in any record (I13).
func (c *Cluster) Secret(value string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.secrets = append(c.secrets, value)
}

// Confine sets the nodes that may be changed. A change of any other node breaks I10. Without names, no node may be changed.
func (c *Cluster) Confine(names ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.confined, c.only = true, names
}

// Check returns the breaches so far. The checks that need a run's records use [Cluster.Journal], or the journal of
// [Cluster.Watch].
func (c *Cluster) Check() []Breach {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advance()
	runs := c.runs("")
	for _, m := range c.sorted() {
		m.checkNotDone()
		params, _ := c.bss.CommandLine(m.node.XName)
		if cmdline.NoWipe(params) != "1" && !c.allowed[m.node.Name] && !owned(runs, m.node.Name) {
			c.breach("I7", "%s is armed (metal.no-wipe is not 1), and no run owns that", m.node.Name)
		}
	}
	rebuilt := map[string]bool{} // nodes that a run may have removed temporarily from Kubernetes
	for _, r := range runs {
		rebuilt[r.Target] = rebuilt[r.Target] || r.State == lifecycle.Open && !r.ReadOnly
	}
	for _, r := range runs {
		c.checkRecords(r)
		if !rebuilt[r.Target] {
			c.checkCordon(r.Status)
		}
	}
	return slices.Clone(c.breaches)
}

// Watch sets the journal and the backup store for the checks. Call Watch if other processes change the cluster over the
// network, because these do not use the cluster's own journal and store. Network calls do not name their run, so I6, I9, I10
// and I14 are not checked for them. Wipes are identified by their tokens.
func (c *Cluster) Watch(journal lifecycle.Journal, backups backup.Store) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.watched, c.kept = journal, backups
}

// wipeUnderWay returns the wipe that a shell is running on the machine, found by its token and state files, or nil.
func (m *Machine) wipeUnderWay() *wipeProcess {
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

// runSeen is a run's state when the checks last read the journal.
type runSeen struct {
	lifecycle.Status
	records []lifecycle.Record
}

// runs returns all runs, or those for one node.
func (c *Cluster) runs(node string) []runSeen {
	heads, _ := c.watched.Find(context.Background(), lifecycle.Query{Target: node})
	var all []runSeen
	for _, h := range slices.Backward(heads) {
		last := c.seen[h.Run]
		if h.Err != nil || h.Kind == "" {
			continue
		}
		if h.Rev != int64(len(last.records)) {
			records, err := c.watched.Records(context.Background(), h.Run)
			if err != nil {
				continue
			}
			last = runSeen{lifecycle.Summarize(records), records}
			c.seen[h.Run] = last
		}
		all = append(all, last)
	}
	return all
}

// owned reports whether a run is responsible for the armed node: an open run, a run that needs a human, or a completed wipe.
func owned(runs []runSeen, node string) bool {
	for _, s := range runs {
		wiped := s.Kind == "ncn.wipe" && s.State == lifecycle.Done // a wipe leaves the node armed, as documented
		if s.Target == node && !s.ReadOnly && (s.State == lifecycle.Open || s.State == lifecycle.NeedsHuman || wiped) {
			return true
		}
	}
	return false
}

func (c *Cluster) checkRecords(s runSeen) {
	for _, step := range s.Steps {
		if step.Begun && s.State != lifecycle.Open {
			c.breach("I14", "run %s ended %s, and its step %s has an intent without a result", s.Run, s.State, step.ID)
		}
	}
	if m := c.machines[s.Target]; m != nil && s.State == lifecycle.Done && m.unseen != "" && m.unseenBy.Run == s.Run {
		c.breach("I9", "run %s is done, and nobody saw %s go %s", s.Run, s.Target, m.unseen)
	}
	before, acted := c.before[s.Run]
	if m := c.machines[s.Target]; m != nil && s.State == lifecycle.Done && s.Kind == "ncn.rebuild" && acted && m.generation == before &&
		slices.ContainsFunc(s.Steps, func(s lifecycle.StepStatus) bool { return s.ID == "power-on" }) {
		c.breach("I12", "the rebuild of %s is done, and the node was not installed anew", s.Target)
	}
	if len(c.secrets) == 0 {
		return
	}
	text, _ := json.Marshal(s.records)
	for _, secret := range c.secrets {
		if bytes.Contains(text, []byte(secret)) {
			c.breach("I13", "the journal of run %s contains a secret", s.Run)
		}
	}
}

// judge checks a call before it changes something.
func (c *Cluster) judge(call Call) {
	m := c.machines[call.Host]
	if call.Op == Exec && slices.Contains([]string{pullImage, scontrolUpdate, "ncn.promote", "ncn.spire-join", "ncn.ceph-noout", "ncn.ceph-osd", "ncn.ceph-return", "ncn.csm-script", "ncn.ceph-monitoring"}, call.Name) || call.By.Step == "preload-images" {
		m = nil // these commands run on, or change, other nodes than the run's
	}
	isSitesOwn := strings.HasPrefix(call.Name, "site.") && call.By.Run != "" && call.By.Target != call.Host
	if isSitesOwn || call.Name == "ncn.ceph-archive" || call.Name == "ncn.docs" && call.By.Step == "first-master" {
		m = nil // and so do these
	}
	if m != nil {
		m.noteActor(call)
	}
	if m != nil && call.Op == PowerSet {
		c.judgePower(m, call)
	}
	if m != nil && c.confined && !slices.Contains(c.only, call.Host) {
		c.breach("I10", "%s on %s, which nobody named", strings.TrimSpace(string(call.Op)+" "+call.Name), call.Host)
	}
	if m != nil && (call.Op == BSSPatch || call.Op == BSSPut) && call.Detail != "" && cmdline.Value(call.Detail, "metal.no-wipe") == "" {
		c.breach("I7", "the boot parameters of %s were written without metal.no-wipe, which arms it", call.Host)
	}
	if call.By.Run == "" {
		return
	}
	if _, seen := c.before[call.By.Run]; m != nil && !seen {
		c.before[call.By.Run] = m.generation
	}
	if m != nil && call.By.Target != call.Host {
		c.breach("I2", "a step of the run for %s acts on %s: %s %s", call.By.Target, call.Host, call.Op, call.Name)
	}
	if call.Name == "ncn.wipe-start" {
		return // the machine itself refuses an old driver and a second wipe; erasing checks the disks
	}
	records, err := c.watched.Records(context.Background(), call.By.Run)
	if err != nil || len(records) == 0 {
		return
	}
	if last := records[len(records)-1]; last.Epoch > call.By.Epoch {
		c.breach("I6", "a driver of epoch %d acts on %s (%s %s) when epoch %d has taken over", call.By.Epoch, call.Host, call.Op, call.Name, last.Epoch)
	}
	begun := false
	for _, r := range records {
		if r.Step == call.By.Step {
			begun = r.Type == lifecycle.RecordIntent
		}
	}
	if m != nil && m.unseen != "" && m.unseenBy.Run == call.By.Run {
		c.recordedUnseen(m, records)
	}
	if !begun {
		c.breach("I14", "%s %s on %s in step %s, which has no open intent in the journal", call.Op, call.Name, call.Host, call.By.Step)
	}
}

// recordedUnseen reports a breach if a power command's step was recorded as done before the new power state was read.
func (c *Cluster) recordedUnseen(m *Machine, records []lifecycle.Record) {
	for _, r := range records {
		if r.Step == m.unseenBy.Step && r.Epoch == m.unseenBy.Epoch && r.Outcome == lifecycle.OutcomeDone {
			c.breach("I9", "step %s of the run for %s was recorded as done before anybody saw the node go %s", r.Step, m.node.Name, m.unseen)
		}
	}
}

func (c *Cluster) judgePower(m *Machine, call Call) {
	if call.Detail != string(power.ActionOn) && m.power == power.On && call.By.Run != "" {
		c.judgeMaster(m, "is turned off")
		c.checkEmpty(m, call.By.Run, "is turned off")
	}
	switch call.Detail {
	case "on", "off":
		m.unseen, m.unseenBy = power.State(call.Detail), call.By
		return
	}
	if m.ambiguous {
		c.breach("I9", "%s was sent again to %s after its answer was lost, without looking", call.Detail, m.node.Name)
	}
	m.ambiguous = call.fault.lose
}

// looked is called when somebody reads the power state of a machine.
func (c *Cluster) looked(m *Machine) {
	m.ambiguous = false
	if m.unseen == "" || m.power != m.unseen {
		return
	}
	records, _ := c.watched.Records(context.Background(), m.unseenBy.Run)
	c.recordedUnseen(m, records)
	m.unseen = ""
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

// erasing checks a command that erases something on a disk.
func (c *Cluster) erasing(m *Machine, d *Device) {
	p := c.wiping
	if p == nil {
		p = m.wipeUnderWay()
	}
	if p == nil {
		return
	}
	records, err := c.watched.Records(context.Background(), p.by.Run)
	if err != nil || len(records) == 0 || records[0].Plan == nil {
		return
	}
	if last := records[len(records)-1]; last.Type == lifecycle.RecordEnd {
		c.breach("I14", "%s of %s is erased after the run that asked for it has ended", d.Name, m.node.Name)
	}
	plan := records[0].Plan
	if plan.Target != m.node.Name {
		c.breach("I2", "the run for %s erases %s of %s", plan.Target, d.Name, m.node.Name)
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
		c.breach("I3", "%s of %s is erased, and the plan does not name it", disk.Name, m.node.Name)
	}
	if p.erasing {
		return
	}
	p.erasing = true
	c.judgeMaster(m, "is erased")
	c.checkEmpty(m, p.by.Run, "is erased")
	c.judgeReturn(m, plan)
	c.judgeErase(m, p, plan, victims, facts.Backup)
}

// judgeErase checks the state of the machine and the backup at the first write of a wipe.
func (c *Cluster) judgeErase(m *Machine, p *wipeProcess, plan *lifecycle.PlanRecord, victims map[string]bool, prefix string) {
	for _, disk := range m.disks {
		if !victims[diskID(disk)] {
			continue
		}
		if inUse(disk) && m.node.Role != lifecycle.Storage {
			c.breach("I3", "erasing began on %s while %s was in use", m.node.Name, disk.Name)
		}
		disk.walk(func(d *Device) {
			if !knownSignature(d.Signature) {
				c.breach("I3", "erasing began on %s while %s carried the unknown signature %s", m.node.Name, d.Name, d.Signature)
			}
		})
	}
	hasBackup := slices.ContainsFunc(plan.Steps, func(s lifecycle.StepRecord) bool { return s.ID == "backup" })
	if hasBackup {
		if err := c.readBack(prefix); err != nil {
			c.breach("I4", "erasing began on %s without a backup that can be read back: %v", m.node.Name, err)
		}
	}
	key := p.by.Run + " on " + m.bootID
	c.erased[key]++
	if c.erased[key] > 1 {
		c.breach("I5", "the wipe of run %s erased %s twice on one boot", p.by.Run, m.node.Name)
	}
}

// wipedAtBoot checks a node that erased itself because it booted while armed.
func (c *Cluster) wipedAtBoot(m *Machine) {
	if !c.allowed[m.node.Name] && !owned(c.runs(m.node.Name), m.node.Name) {
		c.breach("I7", "%s booted while armed, erased itself, and no run owns that", m.node.Name)
	}
}

func diskID(d *Device) string {
	if d.WWN != "" {
		return "wwn-" + d.WWN
	}
	return "serial-" + d.Serial
}

func knownSignature(s string) bool {
	switch s {
	case "", "gpt", "dos", "LVM2_member", "linux_raid_member", "xfs", "ext4", "vfat", "squashfs", "swap", "crypto_LUKS":
		return true
	}
	return false
}

// readBack checks the hash of a stored archive against its manifest, independently of package backup.
func (c *Cluster) readBack(prefix string) error {
	var m backup.Manifest
	if err := json.Unmarshal(c.object(prefix+"/manifest.json"), &m); err != nil {
		return fmt.Errorf("the manifest: %w", err)
	}
	if sum := fmt.Sprintf("%x", sha256.Sum256(c.object(prefix+"/"+m.Archive))); sum != m.ArchiveSHA256 {
		return fmt.Errorf("the archive's sum is %s, the manifest has %s", sum, m.ArchiveSHA256)
	}
	return nil
}

// object returns the stored object, or nil.
func (c *Cluster) object(key string) []byte {
	if c.kept == nil {
		return c.objects[key].data
	}
	r, err := c.kept.Get(context.Background(), key)
	if err != nil {
		return nil
	}
	defer r.Close()
	data, _ := io.ReadAll(r)
	return data
}

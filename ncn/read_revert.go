package ncn

import (
	"fmt"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle/backup"
)

// This file lists what a node loses by going back to an older backup (invariant I24): the later
// writes to its volumes, and the consistency of directories that were copied while they were in
// use.

// findRevertTime returns the time of the backup that an unreachable node's volumes revert to, or
// zero if they lose no writes.
func (e evidence) findRevertTime() time.Time {
	i := slices.Index(e.files.BackupPrefixes(), e.facts.Source)
	if !e.facts.rebuildsUnreachable() || i < 0 || e.hasNewestVolumeData(e.files.Backups[i]) {
		return time.Time{}
	}
	return e.files.Backups[i].Time
}

// hasNewestVolumeData reports whether an unfinished rebuild took the backup after its drain, or has
// already erased any newer data. The node must also have stayed out of service since.
func (e evidence) hasNewestVolumeData(source backup.Summary) bool {
	node := e.facts.Kube
	lock := e.facts.Lock
	p := e.permit
	runs := e.files.Last.Runs
	isSchedulable := node.UID != "" && !node.Cordoned && node.CordonOwner == ""
	if isSchedulable || lock == nil || lock.Unfit { // An unfit node has run pods between two cordons.
		return false
	}
	if slices.Contains(runs, node.CordonOwner) && slices.Contains(runs, source.Run) {
		return true
	}

	// Another cordon may have followed months of service, so the permit must be from this
	// disruption.
	isUnfinished := e.facts.isUnverified() && lock.Rebuilds && !p.Time.Before(lock.Since)
	mayHaveNewerData := p.Unreachable && !p.MayHaveErased(e.id)
	return isUnfinished && p.Backup == source.Prefix && !mayHaveNewerData && e.hasCordonOfPermit()
}

// hasCordonOfPermit reports whether the node still has the cordon under which its permit was
// granted. The lock alone does not show that, because it outlasts a manual uncordon. Neither does
// an administrator's cordon, which may have been lifted and set again.
func (e evidence) hasCordonOfPermit() bool {
	node := e.facts.Kube
	if node.UID == "" { // The rebuild may have stopped while replacing the Node.
		return e.permit.AwaitsInstallation()
	}
	return slices.Contains(e.permit.Record.Runs, node.CordonOwner)
}

func findRevertedVolumes(e evidence) (all []finding) {
	f := e.facts
	fate := e.fateOfVolumes()
	if !f.rebuildsUnreachable() {
		return nil
	}

	effect := " is restored from its backup"
	if !f.RevertsTo.IsZero() {
		effect = fmt.Sprintf(" reverts to a backup that is %s old (%s), and loses all later writes",
			formatAge(f.Planned.Sub(f.RevertsTo)), f.RevertsTo.Format("2006-01-02 15:04 MST"))
	}
	for _, v := range e.volumes {
		if !v.IsRestored(fate) {
			continue
		}
		all = append(all, finding{
			subject: v.Name, description: v.DescribeOwner() + effect,
			remedy: "to keep them, repair the node if its disks are intact",
			// A single part, so that an acceptance covers neither another backup nor a total loss.
			parts: []string{v.UID + " " + v.Claim + " " + f.Source},
			// Repeating an interrupted rebuild must not fail because it still accepts this loss.
			isAvoided: f.RevertsTo.IsZero(),
		})
	}
	return all
}

func findInconsistentCopies(e evidence) (all []finding) {
	f := e.facts
	remedy := "check the data after the restore, or load a dump"
	if f.LastConsistent != "" {
		remedy = "to avoid that, restore " + f.LastConsistent + ", the newest backup without directories in use"
	}
	for _, dir := range f.Inconsistent {
		all = append(all, finding{
			subject: dir, remedy: remedy, parts: []string{f.Source},
			description: dir + " was in use during the backup " + f.Source + ", so its copy may be inconsistent",
		})
	}
	return all
}

func formatAge(age time.Duration) string {
	switch {
	case age >= 48*time.Hour:
		return fmt.Sprintf("%.0f days", age.Hours()/24)
	case age >= 2*time.Hour:
		return fmt.Sprintf("%.0f hours", age.Hours())
	case age >= 2*time.Minute:
		return fmt.Sprintf("%.0f minutes", age.Minutes())
	}
	return "less than 2 minutes"
}

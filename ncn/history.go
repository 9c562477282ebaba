package ncn

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// past is the state of a node before earlier runs that have not restored it.
type past struct {
	kube        kube.Memory // the node in Kubernetes when the latest of these runs was planned
	nodeDeleted bool        // that run removed the Node, and has not restored its state
	had         bool        // the node projected content
}

// kubeHistory reads a node's earlier runs. A rebuild or post-rebuild that is done has restored the state, so
// runs before it do not count. Unreadable runs are ignored.
func kubeHistory(runs [][]lifecycle.Record) past {
	var p past
	for _, records := range runs {
		s := lifecycle.Summarize(records)
		switch {
		case s.Kind == "ncn.post-rebuild-kube" && s.State == lifecycle.Done:
			p.nodeDeleted, p.had = false, false
			continue
		case s.Kind == "ncn.rebuild" && s.State == lifecycle.Done:
			p = past{}
		case s.Kind != "ncn.rebuild" && s.Kind != "ncn.pre-rebuild":
			continue
		}
		var f Facts
		if json.Unmarshal(records[0].Plan.Facts, &f) != nil {
			continue
		}
		if !p.nodeDeleted {
			p.kube = f.Kube
		}
		if s.State != lifecycle.Done || s.Kind == "ncn.pre-rebuild" {
			p.had = p.had || f.Projections.Had
			p.nodeDeleted = p.nodeDeleted || removed(s)
		}
	}
	return p
}

// removed reports whether the run may have removed the Node.
func removed(s lifecycle.Status) bool {
	return slices.ContainsFunc(s.Steps, func(step lifecycle.StepStatus) bool {
		return step.ID == "remove" && (step.Begun || step.Outcome == lifecycle.OutcomeDone || step.Outcome == lifecycle.OutcomeFound)
	})
}

// backupHistory tells which backup has the files of a node.
type backupHistory struct {
	backup    string          // the latest from before the erasing
	lostBy    string          // the run that erased the node, if no run has restored the files since
	boot      string          // the boot of the node before that erasing
	installed string          // the last installation that a run saw before that erasing; empty once a restore began on another one
	paths     []string        // further paths of the backup
	blank     map[string]bool // backups of the node without its files
}

// areLost reports whether the files are only in the backup. The system from before the erasing still has them.
func (h backupHistory) areLost(id machine.Identity) bool {
	isOldSystem := h.lostBy == id.Wiped || h.boot != "" && h.boot == id.Boot || h.installed != "" && h.installed == id.Installed
	return h.lostBy != "" && h.backup != "" && !isOldSystem
}

// filesHistory reads from a node's runs which backup has the node's files.
func filesHistory(runs [][]lifecycle.Record) backupHistory {
	p := backupHistory{blank: map[string]bool{}}
	for _, records := range runs {
		var f Facts
		var args Spec
		if json.Unmarshal(records[0].Plan.Facts, &f) != nil || json.Unmarshal(records[0].Plan.Args, &args) != nil {
			continue
		}
		s := lifecycle.Summarize(records)
		saved := stepOf(s, "backup").Outcome == lifecycle.OutcomeDone || stepOf(s, "backup").Outcome == lifecycle.OutcomeFound
		if saved && f.LostBy == "" {
			p.backup, p.paths = f.Backup, args.Paths
		}
		if saved && f.LostBy != "" && s.Kind == "ncn.backup" {
			p.blank[f.Backup] = true
		}
		lost := f.LostBy == "" && erased(s) || p.lostBy == "" && bootedArmed(s, f)
		if lost || p.lostBy == "" {
			p.installed = cmp.Or(f.Installed, p.installed) // a node that is off reports none
		}
		if lost {
			p.lostBy, p.boot = s.Run, f.Boot
		}
		// On a new installation, half a restore may bring back the file that identifies the old one.
		if onOld := s.Kind == "ncn.restore" && f.Installed == p.installed; !onOld && tried(stepOf(s, "restore")) {
			p.installed = ""
		}
		if o := stepOf(s, "restore").Outcome; o == lifecycle.OutcomeDone || o == lifecycle.OutcomeFound {
			p.backup, p.lostBy = f.Backup, ""
			delete(p.blank, f.Backup)
		}
	}
	return p
}

// wipeHistory returns the image for which the node was wiped. The image is empty if a run has seen the new system since.
func wipeHistory(runs [][]lifecycle.Record) (image string) {
	for _, records := range runs {
		var spec Spec
		var f Facts
		switch s, plan := lifecycle.Summarize(records), records[0].Plan; {
		case stepOf(s, "boot").Outcome == lifecycle.OutcomeDone, s.Kind == "ncn.post-rebuild" && s.State == lifecycle.Done:
			image = ""
		case erased(s) && json.Unmarshal(plan.Args, &spec) == nil && json.Unmarshal(plan.Facts, &f) == nil:
			image = f.nextImage(spec.Image)
		}
	}
	return image
}

// erased reports whether the run may have erased the node. After a wipe that failed, the node still has its files, unless the
// outcome is unknown.
func erased(s lifecycle.Status) bool {
	if s.Kind != "ncn.rebuild" && s.Kind != "ncn.wipe" {
		return false
	}
	return slices.ContainsFunc([]lifecycle.StepStatus{stepOf(s, "wipe"), stepOf(s, "power-on")}, func(step lifecycle.StepStatus) bool {
		return step.Begun || step.Outcome == lifecycle.OutcomeDone || step.Outcome == lifecycle.OutcomeFound ||
			step.Outcome == lifecycle.OutcomeFailed && s.State == lifecycle.Undecided
	})
}

// bootedArmed reports whether the run may have booted the node while it was armed. Without an earlier wipe, [AllowErase] has permitted that.
func bootedArmed(s lifecycle.Status, f Facts) bool {
	return s.Kind == "ncn.reboot" && tried(stepOf(s, "power-on")) && f.Previous != nil && bss.Armed(bss.Entry{Params: f.Previous.Params})
}

func tried(step lifecycle.StepStatus) bool { return step.Begun || step.Outcome != "" }

func stepOf(s lifecycle.Status, id string) lifecycle.StepStatus {
	for _, step := range s.Steps {
		if step.ID == id {
			return step
		}
	}
	return lifecycle.StepStatus{}
}

// runsOf returns the records of the runs that locked the node, oldest first.
func (s *Site) runsOf(ctx context.Context, node string) ([][]lifecycle.Record, error) {
	if isNil(s.Journal) {
		return nil, nil
	}
	heads, err := s.Journal.Find(ctx, lifecycle.Query{Target: node})
	if err != nil {
		return nil, err
	}
	var all [][]lifecycle.Record
	for _, h := range slices.Backward(heads) {
		if h.ReadOnly || !strings.HasPrefix(h.Kind, "ncn.") {
			continue
		}
		records, err := s.Journal.Records(ctx, h.Run)
		if lifecycle.KindOf(err).Temporary() {
			return nil, err
		}
		if err == nil {
			all = append(all, records)
		}
	}
	return all, nil
}

// withBefore adds the earlier state of the node to the current one.
func withBefore(m, had kube.Memory) kube.Memory {
	m.Labels, m.Annotations = added(m.Labels, had.Labels), added(m.Annotations, had.Annotations)
	for _, t := range had.Taints {
		if !slices.ContainsFunc(m.Taints, func(x kube.Taint) bool { return x.Key == t.Key && x.Effect == t.Effect }) {
			m.Taints = append(slices.Clip(m.Taints), t)
		}
	}
	if !m.Cordoned {
		m.Cordoned, m.CordonedBy = had.Cordoned, had.CordonedBy
	}
	return m
}

func added(has, had map[string]string) map[string]string {
	all := maps.Clone(had)
	if all == nil {
		all = map[string]string{}
	}
	maps.Copy(all, has)
	return all
}

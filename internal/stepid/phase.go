package stepid

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
)

// phaseTitles has the steps that begin a phase. Any other step belongs to the phase before it, so a
// new step needs no entry.
var phaseTitles = map[string]string{
	"identify":     "Preflight checks",
	WaitCapacity:   "Preflight checks",
	"record":       "Preflight checks",
	Drain:          "Drain",
	OSDsDrain:      "Drain OSDs",
	CephNoOut:      "Stop Ceph",
	StopForBackup:  "Backup",
	Backup:         "Backup",
	EtcdLeave:      "Leave etcd",
	Wipe:           "Wipe",
	PowerOff:       "Power off",
	PowerOn:        "Power on",
	Reboot:         "Reboot",
	Admit:          "Install",
	Boot:           "Boot",
	StopForRestore: "Restore",
	Restore:        "Restore",
	"kubeadm-join": "Rejoin cluster",
	"api-server":   "Rejoin cluster",
	Rejoin:         "Rejoin cluster",
	CephReturn:     "Rejoin cluster",
	"configured":   "Configure",
	WaitHealthy:    "Health checks",
	"verify":       "Health checks",
	Uncordon:       "Return to service",
	Return:         "Return to service",
	"resume":       "Return to service",
}

// cleanupSteps has the cleanup steps that cannot be recognized by their names.
var cleanupSteps = []string{"cfs-enable", Unlock}

// Phase is the part of a run that a step belongs to.
type Phase struct {
	Title   string
	IsMinor bool // the cleanup, or a step outside any known phase
	IsMain  bool // the phase is named after the step
}

// Phaser assigns phases to the steps of a run. They are derived and not stored, so that the runs of
// all versions have them.
type Phaser struct {
	cordonsOnly bool
	current     string // the title that a step without its own inherits
}

// NewPhaser returns the Phaser for a request as the journal stores it.
func NewPhaser(request json.RawMessage) Phaser {
	var spec struct {
		Drain struct{ Default struct{ Action string } }
	}
	_ = json.Unmarshal(request, &spec) // other kinds of jobs have other fields
	return Phaser{cordonsOnly: spec.Drain.Default.Action == "skip"}
}

// Next returns the phase of the run's next step. Whatever runs after a failure is cleanup.
func (p *Phaser) Next(id, summary string, ranAfterFailure bool) Phase {
	own := phaseTitles[id]
	if id == Drain && p.cordonsOnly {
		own = "Cordon"
	}
	action, isAction := strings.CutPrefix(id, ActionPrefix)
	if !isAction {
		action, isAction = strings.CutPrefix(id, "up-after-")
	}

	switch {
	case ranAfterFailure, strings.HasPrefix(id, "final-"), strings.HasSuffix(id, "cleanup"),
		slices.Contains(cleanupSteps, id):
		return Phase{Title: "Cleanup", IsMinor: true}
	case isAction:
		p.current = ""
		name, _, _ := strings.Cut(action, "/")
		return Phase{Title: "Action " + name}
	case own != "", p.current != "":
		p.current = cmp.Or(own, p.current)
		return Phase{Title: p.current, IsMain: own != ""}
	case strings.HasPrefix(id, CheckPrefix), strings.HasPrefix(id, SettlePrefix):
		return Phase{Title: "Checks", IsMinor: strings.HasPrefix(id, SettlePrefix)}
	}
	return Phase{Title: Name(id, summary), IsMinor: true}
}

// Name returns what an operator calls a step: "backup", "check lb-is-up" or "action patch". For
// an ID that does not explain itself, such as "up-after-patch", it returns the first clause of
// the step's summary.
func Name(id, summary string) string {
	kind, name, isCompound := strings.Cut(id, "-")
	switch prefix := kind + "-"; {
	case !isCompound, slices.Contains([]string{PowerOff, PowerOn, Return}, id):
		return id
	case prefix == CheckPrefix, prefix == SettlePrefix:
		return "check " + name
	case prefix == ActionPrefix:
		return "action " + name
	}
	clause, _, _ := strings.Cut(summary, "; ")
	return cmp.Or(clause, id)
}

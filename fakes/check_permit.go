package fakes

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/internal/fakemodel/cmdline"
	"github.com/ncnkit/lifecycle/power"
)

// This file checks that an installation is erased only under a permit that names it (I21). It reads
// the permits from the store, independently of package ncn.

// storedPermit has the fields of a permit that the checks need.
type storedPermit struct {
	Run          string    `json:"run"`
	Job          string    `json:"job"`
	Stage        string    `json:"stage"`
	Time         time.Time `json:"time"`
	Installation string    `json:"installation"`
	Unreachable  bool      `json:"unreachable"`
	AcceptedBy   string    `json:"acceptedBy"`
	Disks        []string  `json:"disks"`
	Backup       string    `json:"backup"`
}

// readPermits returns the permits of a node, newest first. A damaged permit is the zero value.
func (c *Cluster) readPermits(node string) (permits []storedPermit) {
	for _, key := range slices.Backward(c.listBackupKeys("ncn-permits/" + node + "/")) {
		var entry struct{ Permit storedPermit }
		_ = json.Unmarshal(c.readBackupObject(key), &entry)
		permits = append(permits, entry.Permit)
	}
	return permits
}

// listBackupKeys returns the sorted keys of the stored objects beneath a prefix.
func (c *Cluster) listBackupKeys(prefix string) (keys []string) {
	if c.watchedBackups == nil {
		for key := range c.objects {
			if strings.HasPrefix(key, prefix) {
				keys = append(keys, key)
			}
		}
	} else {
		objects, _ := c.watchedBackups.List(context.Background(), prefix)
		for _, o := range objects {
			keys = append(keys, o.Key)
		}
	}
	slices.Sort(keys)
	return keys
}

// planIDOf returns the ID by which permits name a run. It returns "" for a run that is not in the
// journal, and for a program's own plan, which has no means to store a permit.
func (c *Cluster) planIDOf(run string) string {
	records, err := c.watchedJournal.Records(context.Background(), run)
	if err != nil || len(records) == 0 || records[0].Plan == nil || !strings.HasPrefix(records[0].Plan.Kind, "ncn.") {
		return ""
	}
	var facts struct{ Plan string }
	_ = json.Unmarshal(records[0].Plan.Facts, &facts)
	return facts.Plan
}

// findPermitFlaw tells why a run may not erase the machine's installation, or returns "".
func (m *Machine) findPermitFlaw(run string) string {
	plan := m.c.planIDOf(run)
	if plan == "" {
		return ""
	}
	permits := m.c.readPermits(m.node.Name)
	if len(permits) == 0 {
		return "the store has no permit"
	}
	p, stamp := permits[0], m.files["/etc/cray/xname"]
	if m.kubeadm != nil {
		stamp = m.stampOrMachineID()
	}
	switch {
	case p.Run != plan:
		return fmt.Sprintf("the newest permit is that of run %q", p.Run)
	case p.Stage == "spent":
		return "its permit is spent"
	case stamp == nil, m.hardware != nil: // no system has started on these disks, or the cluster cannot see it
		return ""
	}
	born := cmp.Or(stamp.BirthTime, stamp.ModTime)
	installation := fmt.Sprintf("%d.%09d", born.Unix(), born.Nanosecond())
	if m.kubeadm != nil {
		born, installation = m.kubeadm.erasedAt, m.kubeadmInstallationID() // consent covers an installation under way
	}
	hasConsent := p.Unreachable && p.AcceptedBy != "" && !born.After(p.Time)
	if p.Installation != installation && !hasConsent {
		return fmt.Sprintf("its permit names the installation %s, and the node has %s", p.Installation, installation)
	}
	return ""
}

func (m *Machine) checkHasPermit(run, what string) {
	if flaw := m.findPermitFlaw(run); flaw != "" {
		m.c.addViolation("I21", "run %s %s %s, but %s", run, what, m.node.Name, flaw)
	}
}

func isArmedByParams(params string) bool { return cmdline.NoWipeValue(params) != "1" }

// isArmed reports whether the machine's next network boot would install it.
func (m *Machine) isArmed() bool {
	if m.kubeadm != nil {
		return m.kubeadm.buildFlag != nil || m.hasOpenOrder()
	}
	params, _ := m.c.bss.KernelCommandLine(m.node.XName)
	return isArmedByParams(params)
}

func resetsOverlay(params string) bool { return cmdline.Value(params, "rd.live.overlay.reset") == "1" }

// checkPermitBeforeWrite checks a call of a run that arms a machine or changes its power.
func (m *Machine) checkPermitBeforeWrite(call Call) {
	run := call.By.Run
	params, _ := m.c.bss.KernelCommandLine(m.node.XName)
	switch {
	case call.Op == PowerSet, call.Op == Exec && call.Name == "ncn.reboot":
		m.unpermittedBoot = ""
		if run == "" {
			return
		}
		plan := m.c.planIDOf(run)
		isOwn := func(p storedPermit) bool { return p.Run == plan }
		if slices.ContainsFunc(m.c.readPermits(m.node.Name), isOwn) {
			m.checkHasPermit(run, "changes the power of")
		}
		turnsOff := call.Detail == string(power.ActionOff) || call.Detail == string(power.ActionSoftOff)
		bootErases := m.isArmed() || resetsOverlay(params)
		if flaw := m.findPermitFlaw(run); flaw != "" && !turnsOff && bootErases {
			m.unpermittedBoot = fmt.Sprintf("run %s starts a boot that erases %s, but %s", run, m.node.Name, flaw)
		}
	case call.Op == InstallerArm:
		m.checkHasPermit(run, "arms")
	case call.Op == InstallerAdmit:
		m.checkHasPermit(run, "admits the installer of")
	case call.Op != BSSPatch && call.Op != BSSPut, call.Detail == "", run == "":
	case isArmedByParams(call.Detail) && !isArmedByParams(params):
		m.checkHasPermit(run, "arms")
	case resetsOverlay(call.Detail) && !resetsOverlay(params):
		m.checkHasPermit(run, "sets the overlay reset of")
	}
}

// checkErasingBootHasPermit checks a boot that is about to install a new system.
func (m *Machine) checkErasingBootHasPermit() {
	if m.unpermittedBoot != "" && m.files != nil {
		m.c.addViolation("I21", "%s", m.unpermittedBoot)
	}
}

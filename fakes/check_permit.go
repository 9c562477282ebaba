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

// newestPermit returns a node's newest permit, or the zero value if it has none.
func (c *Cluster) newestPermit(node string) storedPermit {
	if permits := c.readPermits(node); len(permits) > 0 {
		return permits[0]
	}
	return storedPermit{}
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
	records := c.readRecords(run)
	if len(records) == 0 || records[0].Plan == nil || !strings.HasPrefix(records[0].Plan.Kind, "ncn.") {
		return ""
	}

	var facts struct{ Plan string }
	_ = json.Unmarshal(records[0].Plan.Facts, &facts)
	return facts.Plan
}

// findPermitFlaw returns the reason why a run may not erase the machine's installation, or "".
func (m *Machine) findPermitFlaw(run string) string {
	plan := m.cluster.planIDOf(run)
	if plan == "" {
		return ""
	}
	permits := m.cluster.readPermits(m.node.Name)
	if len(permits) == 0 {
		return "the store has no permit"
	}

	permit := permits[0]
	switch {
	case permit.Run != plan:
		return fmt.Sprintf("the newest permit is that of run %q", permit.Run)
	case permit.Stage == "spent":
		return "its permit is spent"
	case m.installationStamp() == nil: // no system has started on these disks
		return ""
	case m.hardware != nil: // the cluster cannot see the installation
		return ""
	}

	installation, born := m.identifyInstallation()
	hasConsent := permit.Unreachable && permit.AcceptedBy != "" && !born.After(permit.Time)
	if permit.Installation != installation && !hasConsent {
		return fmt.Sprintf("its permit names the installation %s, and the node has %s",
			permit.Installation, installation)
	}
	return ""
}

// installationStamp returns the file that each installation creates, or nil if it is missing.
func (m *Machine) installationStamp() *File {
	if m.kubeadm != nil {
		return m.stampOrMachineID()
	}
	return m.files["/etc/cray/xname"]
}

// identifyInstallation returns the ID by which permits name the machine's installation, and the
// time at which it began. The machine must have an installationStamp.
func (m *Machine) identifyInstallation() (id string, born time.Time) {
	if m.kubeadm != nil {
		return m.kubeadmInstallationID(), m.kubeadm.erasedAt // consent covers an installation in progress
	}
	stamp := m.installationStamp()
	born = cmp.Or(stamp.BirthTime, stamp.ModTime)
	return fmt.Sprintf("%d.%09d", born.Unix(), born.Nanosecond()), born
}

func (m *Machine) checkHasPermit(run, what string) {
	if flaw := m.findPermitFlaw(run); flaw != "" {
		m.cluster.addViolation("I21", "run %s %s %s, but %s", run, what, m.node.Name, flaw)
	}
}

func isArmedByParams(params string) bool { return cmdline.NoWipeValue(params) != "1" }

// isArmed reports whether the machine's next network boot would install it.
func (m *Machine) isArmed() bool {
	if m.kubeadm != nil {
		return m.kubeadm.buildFlag != nil || m.hasOpenOrder()
	}
	params, _ := m.cluster.bss.KernelCommandLine(m.node.XName)
	return isArmedByParams(params)
}

func resetsOverlay(params string) bool { return cmdline.Value(params, "rd.live.overlay.reset") == "1" }

// checkPermitBeforeWrite checks a call of a run that arms a machine or changes its power.
func (m *Machine) checkPermitBeforeWrite(call Call) {
	run := call.By.Run
	params, _ := m.cluster.bss.KernelCommandLine(m.node.XName)
	isRebootScript := call.Op == Exec && call.Name == "ncn.reboot"

	switch {
	case call.Op == PowerSet, isRebootScript:
		m.checkPermitBeforePowerChange(run)
		m.unpermittedBoot = m.describeUnpermittedBoot(call, params) // reported if the boot does erase
	case call.Op == InstallerArm:
		m.checkHasPermit(run, "arms")
	case call.Op == InstallerAdmit:
		m.checkHasPermit(run, "admits the installer of")
	case !writesBootParams(call), run == "": // needs no permit
	case isArmedByParams(call.Detail) && !isArmedByParams(params):
		m.checkHasPermit(run, "arms")
	case resetsOverlay(call.Detail) && !resetsOverlay(params):
		m.checkHasPermit(run, "sets the overlay reset of")
	}
}

// checkPermitBeforePowerChange checks that a run's permit is still valid, if the run has one.
func (m *Machine) checkPermitBeforePowerChange(run string) {
	if run == "" {
		return
	}

	plan := m.cluster.planIDOf(run)
	isOwn := func(p storedPermit) bool { return p.Run == plan }
	if slices.ContainsFunc(m.cluster.readPermits(m.node.Name), isOwn) {
		m.checkHasPermit(run, "changes the power of")
	}
}

// describeUnpermittedBoot returns the violation to report if the boot that call starts erases the
// machine, or "" if there would be none.
func (m *Machine) describeUnpermittedBoot(call Call, bootParams string) string {
	run := call.By.Run
	if run == "" {
		return ""
	}

	turnsOff := call.Detail == string(power.ActionOff) || call.Detail == string(power.ActionSoftOff)
	bootErases := m.isArmed() || resetsOverlay(bootParams)
	if flaw := m.findPermitFlaw(run); flaw != "" && !turnsOff && bootErases {
		return fmt.Sprintf("run %s starts a boot that erases %s, but %s", run, m.node.Name, flaw)
	}
	return ""
}

// checkErasingBootHasPermit checks a boot that is about to install a new system.
func (m *Machine) checkErasingBootHasPermit() {
	hasDataToLose := m.files != nil
	if m.unpermittedBoot != "" && hasDataToLose {
		m.cluster.addViolation("I21", "%s", m.unpermittedBoot)
	}
}

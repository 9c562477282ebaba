package fakes

import (
	"bufio"
	"crypto/sha256"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
)

const (
	wipeDir   = "/run/lifecycle/wipe/"
	filesMark = "/var/lib/lifecycle/files"
	wipedMark = "/var/lib/lifecycle/wiped"
)

// startWipe simulates wipe-start.sh, which starts a process that outlives the connection.
func (m *Machine) startWipe(call *Call, args []string, stdin io.Reader, stdout io.Writer) error {
	run, epoch := args[0], args[1]
	dir := wipeDir + run
	if !m.raiseWipeEpoch(run, epoch) {
		fmt.Fprintln(stdout, "stale")
		return nil
	}
	if _, err := m.statFile(dir + "/token"); err == nil {
		fmt.Fprintln(stdout, "already")
		return nil
	}

	input := map[string][]string{}
	for lines := bufio.NewScanner(stdin); lines.Scan(); {
		tag, v, _ := strings.Cut(lines.Text(), " ")
		input[tag] = append(input[tag], v)
	}

	process := &wipeProcess{machine: m, dir: dir, run: run, by: call.By, input: input, boot: m.boots}
	m.cluster.clock.ScheduleAfter(0, func() {
		if process.boot == m.boots {
			process.runWipe()
		}
	})
	fmt.Fprintln(stdout, "started")
	return nil
}

// raiseWipeEpoch simulates wipe-fence.sh, and reports false if an owner with a higher epoch has
// taken over.
func (m *Machine) raiseWipeEpoch(run, epoch string) bool {
	dir := wipeDir + run
	m.mkdirAll(dir, 0o700)

	mine, _ := strconv.Atoi(epoch)
	if b, err := m.readFile(dir + "/epoch"); err == nil {
		if theirs, _ := strconv.Atoi(strings.TrimSpace(string(b))); theirs > mine {
			return false
		}
	}
	m.putFile(dir+"/epoch", epoch+"\n", 0o600)
	return true
}

// wipeProcess is the background process of wipe-start.sh.
type wipeProcess struct {
	machine *Machine
	dir     string
	run     string
	by      lifecycle.Execution
	input   map[string][]string
	boot    int

	erasing bool     // the first write has happened
	undo    []func() // restarts the stopped services, in reverse order
}

func (p *wipeProcess) appendToStateFile(format string, args ...any) {
	old, _ := p.machine.readFile(p.dir + "/state")
	p.machine.putFile(p.dir+"/state", string(old)+fmt.Sprintf(format, args...)+"\n", 0o600)
}

func (p *wipeProcess) runWipe() {
	m := p.machine
	if m.makeDir(p.dir+"/token", 0o700) != nil {
		return
	}
	m.pid++
	p.appendToStateFile("pid %d", m.pid)
	m.putFile(p.dir+"/alive", "", 0o600) // marks the process as running

	if why := p.checkIdentityAndDisks(); why != "" {
		p.exitWithState("refused " + why)
		return
	}
	if why := p.stopServicesAndUnmount(); why != "" {
		p.abortAndRestartServices(why)
		return
	}
	if why := p.checkDevicesFree(); why != "" {
		p.abortAndRestartServices(why)
		return
	}
	for _, medium := range p.input["medium"] {
		if m.devices.Eject(medium) != nil {
			p.abortAndRestartServices(medium + " is not ejected")
			return
		}
	}

	// From here on, a failure cannot be undone.
	m.mkdirAll("/var/lib/lifecycle", 0o700)
	m.putFile(wipedMark, p.run+"\n", 0o600)
	p.appendToStateFile("erasing")
	if why := p.eraseStackedDevices(); why != "" {
		p.exitWithState("failed " + why)
		return
	}
	if why := p.erasePartitionTables(); why != "" {
		p.exitWithState("failed " + why)
		return
	}
	p.eraseDisks(p.input["disk"])
}

// eraseStackedDevices removes the volume groups, RAID arrays and LUKS containers. It returns the
// reason for a failure, or "".
func (p *wipeProcess) eraseStackedDevices() string {
	m := p.machine
	for _, group := range p.input["group"] {
		if m.removeVolumeGroup(group) != nil {
			return "volume group " + group + " is not removed"
		}
	}

	for _, array := range p.input["array"] {
		if m.devices.WipeSignatures(array) != nil {
			return array + " is not erased"
		}
		if m.devices.StopRAIDArray(array) != nil {
			return "array " + array + " does not stop"
		}
	}

	for _, crypt := range p.input["crypt"] {
		if m.devices.WipeSignatures(crypt) != nil {
			return crypt + " is not erased"
		}
		if m.devices.CloseLUKSDevice(crypt) != nil {
			return "the LUKS container " + crypt + " does not close"
		}
	}
	return ""
}

// erasePartitionTables erases the tables of the disks that the running system still uses. It
// returns the reason for a failure, or "".
func (p *wipeProcess) erasePartitionTables() string {
	m := p.machine
	for _, disk := range p.input["table"] {
		m.cluster.activeWipe = p
		err := m.devices.ForceWipeSignatures(disk)
		m.cluster.activeWipe = nil
		if err != nil {
			return "the partition table of " + disk + " is not erased"
		}
		p.appendToStateFile("erased %s", disk)
	}
	return ""
}

// checkDevicesFree makes all checks before the first write, and returns the reason of a refusal, or
// "".
func (p *wipeProcess) checkDevicesFree() string {
	const hidden = " is in use by what no list shows (ask fuser, and look into the containers)"
	stacked := func(d blockdev.Device) bool { return strings.HasPrefix(d.Type, "raid") || d.Type == "crypt" }

	for _, disk := range p.input["disk"] {
		devices := p.machine.devices.ListDevices(disk)
		if slices.ContainsFunc(devices, func(d blockdev.Device) bool { return d.Mount != "" }) {
			return disk + " is mounted"
		}
		for _, d := range devices {
			if d.Type != "disk" && d.Type != "part" && !stacked(d) {
				return disk + " is held"
			}
		}

		slices.SortFunc(devices, func(a, b blockdev.Device) int { return strings.Compare(b.Name, a.Name) })
		for _, d := range devices {
			if d.Unreadable {
				return d.Name + " cannot be read"
			}
			isHeldByStack := slices.ContainsFunc(p.machine.devices.ListDevices(d.Name), stacked)
			if !isHeldByStack && p.machine.devices.TryOpenExclusive(d.Name) != nil {
				return d.Name + hidden
			}
		}
	}

	for _, array := range slices.Concat(p.input["array"], p.input["crypt"]) {
		if p.machine.devices.TryOpenExclusive(array) != nil {
			return array + hidden
		}
	}
	return ""
}

// abortAndRestartServices ends a wipe before its first write, and restarts the stopped services.
func (p *wipeProcess) abortAndRestartServices(why string) {
	for _, undo := range slices.Backward(p.undo) {
		undo()
	}
	if len(p.undo) > 0 {
		why += "; its services run again"
	}
	p.exitWithState("failed " + why)
}

// checkIdentityAndDisks returns how the machine differs from the plan, or "".
func (p *wipeProcess) checkIdentityAndDisks() string {
	m := p.machine
	identities := []struct{ tag, file string }{
		{"xname", strings.Join(p.input["identity"], "")},
		{"uuid", "/sys/class/dmi/id/product_uuid"},
		{"boot", "/proc/sys/kernel/random/boot_id"},
	}
	for _, id := range identities {
		data, _ := m.readFile(id.file)
		got := strings.TrimSpace(string(data))
		want := strings.Join(p.input[id.tag], "\n")
		if got != want || want == "" {
			return fmt.Sprintf("this machine's %s is %s, the plan's is %s", id.tag, got, want)
		}
	}

	if fmt.Sprintf("%x", sha256.Sum256(m.devices.CachedDiskReport())) != strings.Join(p.input["digest"], "\n") {
		return "the disks are not as they were when they were judged"
	}
	if len(p.input["disk"])+len(p.input["group"])+len(p.input["table"]) == 0 {
		return "no disk is named"
	}
	return ""
}

// stopServicesAndUnmount releases the disks, and returns the reason for a failure, or "".
func (p *wipeProcess) stopServicesAndUnmount() string {
	for _, unit := range p.input["service"] {
		if unit == "containerd.service" {
			p.machine.stopPods()
		}
		p.machine.setServiceEnabled(unit, false)
		p.undo = append(p.undo, func() { p.machine.setServiceEnabled(unit, true) })
	}

	for _, at := range p.input["umount"] {
		var mounted []string
		for line := range strings.Lines(string(p.machine.devices.FormatProcMounts())) {
			if fields := strings.Fields(line); fields[1] == at {
				mounted = fields
			}
		}
		if p.machine.devices.Unmount(at, p.machine.hasPods) != nil {
			return at + " does not unmount"
		}
		p.undo = append(p.undo, func() { _ = p.machine.devices.Mount(mounted[0], at, mounted[2], mounted[3]) })
	}

	for _, group := range p.input["group"] {
		p.undo = append(p.undo, func() { p.machine.devices.ActivateVolumeGroup(group) })
		if p.machine.devices.DeactivateVolumeGroup(group) != nil {
			return "volume group " + group + " is in use"
		}
	}
	return ""
}

// eraseDisks erases one disk after the other. Each takes Layout.Erase.
func (p *wipeProcess) eraseDisks(disks []string) {
	if len(disks) == 0 {
		p.exitWithState("done")
		return
	}

	p.machine.cluster.clock.ScheduleAfter(p.machine.cluster.layout.Erase, func() {
		if p.boot != p.machine.boots {
			return
		}
		p.machine.cluster.activeWipe = p
		defer func() { p.machine.cluster.activeWipe = nil }()

		devices := p.machine.devices.ListDevices(disks[0])
		slices.Reverse(devices)
		for _, d := range devices {
			if p.machine.devices.WipeSignatures(d.Name) != nil {
				p.exitWithState("failed " + d.Name + " is not erased")
				return
			}
		}
		if p.machine.devices.ZapPartitionTable(disks[0]) != nil {
			p.exitWithState("failed the partition table of " + disks[0] + " is not erased")
			return
		}
		p.machine.devices.ZeroStart(disks[0])

		p.appendToStateFile("erased %s", disks[0])
		p.eraseDisks(disks[1:])
	})
}

func (p *wipeProcess) exitWithState(state string) {
	p.appendToStateFile("%s", state)
	delete(p.machine.files, p.dir+"/alive")
}

// printWipeStatus simulates wipe-status.sh.
func (m *Machine) printWipeStatus(run string, stdout io.Writer) {
	dir := wipeDir + run
	xname, _ := m.readFile("/etc/cray/xname")
	fmt.Fprintf(stdout, "xname %suuid %s\nboot %s\n", xname, m.uuid, m.bootID)
	if _, err := m.statFile(dir + "/token"); err != nil {
		fmt.Fprintln(stdout, "absent")
		return
	}

	state, _ := m.readFile(dir + "/state")
	_, _ = stdout.Write(state)
	if _, err := m.statFile(dir + "/alive"); err == nil {
		fmt.Fprintln(stdout, "alive")
	}
	fmt.Fprintln(stdout, "end")
}

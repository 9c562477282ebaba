package vmtest_test

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/power"
)

// virtualNode describes the one node of a fake cluster that is a virtual machine.
type virtualNode struct {
	name   string
	role   lifecycle.Role
	image  string
	disks  []string // sizes; the system goes onto the two smallest
	others fakes.Layout
}

var (
	worker = virtualNode{
		name: "ncn-w003", role: lifecycle.Worker, image: "k8s", disks: []string{"2G", "2G", "4G"},
		others: fakes.Layout{Release: fakes.CSM12, Masters: 1, Workers: 2},
	}
	master = virtualNode{
		name: "ncn-m003", role: lifecycle.Master, image: "k8s", disks: []string{"2G", "2G", "2G"},
		others: fakes.Layout{Release: fakes.CSM12, Masters: 2},
	}
	storage = virtualNode{
		name: "ncn-s003", role: lifecycle.Storage, image: "ceph", disks: []string{"2G", "2G", "2100M", "2100M"},
		others: fakes.Layout{Release: fakes.CSM12, Masters: 1, Storage: 2},
	}
)

// boardUUID is the UUID that DMI and the BMC report.
const boardUUID = "3f1c0c5e-7d1e-4a4b-9a4e-0000000000a1"

// machine is a virtual machine with the disks of a small node, and the back end of its BMC. It
// always boots from the network, because no disk has a boot loader.
type machine struct {
	disks     []string // sizes
	dir       string   // holds its disks and console.log
	ssh       string   // the host address that is forwarded to its port 22
	mac       string
	bootsFrom string // URL of an iPXE script
	down      func() // is called when its operating system has ended

	mu      sync.Mutex
	qemu    *qemu // nil when it is off
	boot    power.Boot
	diskSet int // counts the replacements of the disks; part of their WWNs and serial numbers
}

var _ power.Controller = (*machine)(nil)

// makeDisks creates blank disks, and a small USB stick.
func (m *machine) makeDisks() error {
	for i, size := range append(slices.Clone(m.disks), "64M") {
		out, err := exec.Command("qemu-img", "create", "-q", "-f", "qcow2", m.diskPath(i), size).CombinedOutput()
		if err != nil {
			return fmt.Errorf("qemu-img: %w: %s", err, out)
		}
	}
	return nil
}

// replaceDisks turns the machine off, and gives it blank disks with new WWNs and serial numbers.
func (m *machine) replaceDisks() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.qemu.kill()
	m.diskSet++
	return m.makeDisks()
}

func (m *machine) diskPath(i int) string { return filepath.Join(m.dir, fmt.Sprintf("disk%d.qcow2", i)) }

// turnOn resumes the named snapshot, or boots the machine if the name is empty.
func (m *machine) turnOn(snapshot string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.startEmulator(snapshot)
}

func (m *machine) startEmulator(snapshot string) error {
	if m.qemu.isRunning() {
		return nil
	}

	args := []string{
		"-machine", "q35,usb=off", "-accel", "tcg,tb-size=256", "-cpu", "qemu64", "-smp", "1", "-m", "640",
		"-uuid", boardUUID,
		"-nodefaults", "-no-user-config", "-display", "none",
		"-chardev", "file,id=console,append=on,path=" + filepath.Join(m.dir, "console.log"),
		"-serial", "chardev:console",
		"-chardev", "socket,id=monitor,fd=3", "-mon", "chardev=monitor,mode=control",
		"-netdev", "user,id=net0,hostfwd=tcp:" + m.ssh + "-:22,bootfile=" + m.bootsFrom,
		"-device", "virtio-net-pci,netdev=net0,bootindex=1,mac=" + m.mac,
		"-device", "virtio-rng-pci", "-device", "ahci,id=ahci0",
	}
	for i := range m.disks {
		args = append(args, "-drive",
			fmt.Sprintf("if=none,id=disk%d,format=qcow2,cache=unsafe,discard=unmap,file=%s", i, m.diskPath(i)),
			"-device", fmt.Sprintf(
				"ide-hd,drive=disk%d,bus=ahci0.%d,serial=SATA%d,wwn=0x5000c500a0b0c%03[3]d,model=SAMSUNG MZ7LH480",
				i, i, 10*m.diskSet+i))
	}
	args = append(args, "-drive", "if=none,id=stick,format=qcow2,cache=unsafe,file="+m.diskPath(len(m.disks)),
		"-device", "qemu-xhci", "-device", "usb-storage,drive=stick,removable=on,serial=STICK")
	if snapshot != "" {
		args = append(args, "-loadvm", snapshot)
	}

	var err error
	m.qemu, err = startQEMU(m.down, args...)
	return err
}

// turnOff cuts the machine's power.
func (m *machine) turnOff() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.qemu.kill()
}

// showConsole logs the end of what the machine printed, if the test has failed.
func (m *machine) showConsole(t *testing.T) {
	if console, _ := os.ReadFile(filepath.Join(m.dir, "console.log")); t.Failed() {
		t.Logf("the end of the node's console:\n%s", console[max(0, len(console)-4000):])
	}
}

// saveSnapshot keeps the machine's memory and disks under a name.
func (m *machine) saveSnapshot(snapshot string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.qemu.sendHumanCommand("savevm " + snapshot)
}

// setNetworkLink sets the network link to "on" or "off".
func (m *machine) setNetworkLink(state string) error {
	return m.qemu.sendHumanCommand("set_link net0 " + state)
}

// hashDisk hashes what was written to a disk.
func (m *machine) hashDisk(disk int) (string, error) {
	if err := m.qemu.sendHumanCommand(fmt.Sprintf("qemu-io disk%d flush", disk)); err != nil {
		return "", err
	}

	out, err := exec.Command("qemu-img", "map", "--force-share", "--output=json", m.diskPath(disk)).Output()
	if err != nil {
		return "", err
	}
	var extents []struct {
		Start, Length, Offset int64
		Data                  bool
	}
	if err := json.Unmarshal(out, &extents); err != nil {
		return "", err
	}

	image, err := os.Open(m.diskPath(disk))
	if err != nil {
		return "", err
	}
	defer image.Close()

	all := sha256.New()
	for _, e := range extents {
		if e.Data {
			fmt.Fprintln(all, e.Start, e.Length)
			if _, err := io.Copy(all, io.NewSectionReader(image, e.Offset, e.Length)); err != nil {
				return "", err
			}
		}
	}
	return fmt.Sprintf("%x", all.Sum(nil)), nil
}

// State implements [power.Controller].
func (m *machine) State(context.Context, power.BMC) (power.State, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.qemu.isRunning() {
		return power.On, nil
	}
	return power.Off, nil
}

// SystemUUID implements [power.Controller].
func (m *machine) SystemUUID(context.Context, power.BMC) (string, error) { return boardUUID, nil }

// Do implements [power.Controller].
func (m *machine) Do(_ context.Context, _ power.BMC, a power.Action) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	if !m.qemu.isRunning() && a != power.ActionOn && a != power.ActionOff {
		return lifecycle.Precondition.Errorf("the chassis is off")
	}
	if a != power.ActionOff && !m.boot.Persistent {
		m.boot = power.Boot{Device: power.DeviceNone} // the firmware has used it
	}

	switch a {
	case power.ActionOn:
		return m.startEmulator("")
	case power.ActionOff:
		m.qemu.kill()
		return nil
	case power.ActionCycle:
		m.qemu.kill()
		return m.startEmulator("")
	case power.ActionReset:
		return m.qemu.sendCommand("system_reset", nil)
	}
	return lifecycle.Invalid.Errorf("this chassis knows no %s", a)
}

// BootOverride implements [power.Controller].
func (m *machine) BootOverride(context.Context, power.BMC) (power.Boot, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.boot, nil
}

// SetBoot implements [power.Controller].
func (m *machine) SetBoot(_ context.Context, _ power.BMC, b power.Boot) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.boot = b
	return nil
}

func (*machine) CheckWritePermitted(context.Context, power.BMC) error { return nil }

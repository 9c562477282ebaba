package vmtest_test

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"testing"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/power"
)

// virtualNode is a node that a virtual machine plays in a cluster of fakes.
type virtualNode struct {
	name   string
	role   lifecycle.Role
	image  string
	disks  []string // sizes; the system goes onto the two smallest
	others fakes.Layout
}

var (
	worker = virtualNode{
		"ncn-w003", lifecycle.Worker, "k8s", []string{"2G", "2G", "4G"},
		fakes.Layout{Release: fakes.CSM12, Masters: 1, Workers: 2},
	}
	master = virtualNode{
		"ncn-m003", lifecycle.Master, "k8s", []string{"2G", "2G", "2G"}, fakes.Layout{Release: fakes.CSM12, Masters: 2},
	}
	storage = virtualNode{
		"ncn-s003", lifecycle.Storage, "ceph", []string{"2G", "2G", "2100M", "2100M"},
		fakes.Layout{Release: fakes.CSM12, Masters: 1, Storage: 2},
	}
)

// boardUUID is the UUID that DMI and the BMC report.
const boardUUID = "3f1c0c5e-7d1e-4a4b-9a4e-0000000000a1"

// machine is a virtual machine with the disks of a small node, and the chassis behind its BMC: a
// [power.Controller] for itself. Its firmware boots from the network, whatever the boot override
// says: no disk has a boot loader.
type machine struct {
	disks     []string // sizes
	dir       string   // holds its disks and console.log
	ssh       string   // leads to its port 22
	mac       string
	bootsFrom string // URL of an iPXE script
	down      func() // is called when its operating system has ended

	mu      sync.Mutex
	qemu    *qemu // nil when it is off
	boot    power.Boot
	diskSet int // counts the replacements of the disks; part of their WWNs and serial numbers
}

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

// turnOn starts the machine: at its firmware, or as it was when the named snapshot was taken.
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
		"-chardev", "file,id=console,append=on,path=" + filepath.Join(m.dir, "console.log"), "-serial",
		"chardev:console",
		"-chardev", "socket,id=monitor,fd=3", "-mon", "chardev=monitor,mode=control",
		"-netdev", "user,id=net0,hostfwd=tcp:" + m.ssh + "-:22,bootfile=" + m.bootsFrom,
		"-device", "virtio-net-pci,netdev=net0,bootindex=1,mac=" + m.mac, "-device", "virtio-rng-pci", "-device",
		"ahci,id=ahci0",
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

// turnOff takes the machine's power away.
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
	return m.qemu.sendCommand("human-monitor-command", map[string]string{"command-line": "savevm " + snapshot})
}

// setNetworkLink plugs its network in ("on") or out ("off").
func (m *machine) setNetworkLink(state string) error {
	return m.qemu.sendCommand("human-monitor-command", map[string]string{"command-line": "set_link net0 " + state})
}

// hashDisk hashes what was written to a disk.
func (m *machine) hashDisk(disk int) (string, error) {
	if err := m.qemu.sendCommand("human-monitor-command",
		map[string]string{"command-line": fmt.Sprintf("qemu-io disk%d flush", disk)}); err != nil {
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

// qemu is a running QEMU, and the connection to its monitor.
type qemu struct {
	cmd       *exec.Cmd
	monitor   net.Conn
	responses chan qmpMessage // is closed when QEMU has ended
	ended     chan struct{}   // is closed when its process is gone
}

// qmpMessage is a message of the monitor (docs/interop/qmp-spec in QEMU).
type qmpMessage struct {
	Event  string
	Return json.RawMessage
	Error  *struct{ Desc string }
}

func startQEMU(down func(), args ...string) (*qemu, error) {
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "monitor"), os.NewFile(uintptr(pair[1]), "monitor")
	defer ours.Close()
	defer theirs.Close()
	q := &qemu{
		cmd: exec.Command("qemu-system-x86_64", args...), responses: make(chan qmpMessage), ended: make(chan struct{}),
	}
	if q.monitor, err = net.FileConn(ours); err != nil {
		return nil, err
	}
	q.cmd.ExtraFiles = []*os.File{theirs}
	q.cmd.Stderr = os.Stderr
	q.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // Pdeathsig is about the thread that starts the process
		defer runtime.UnlockOSThread()
		err := q.cmd.Start()
		started <- err
		if err == nil {
			_ = q.cmd.Wait()
		}
		close(q.ended)
	}()
	if err := <-started; err != nil {
		return nil, err
	}
	go q.readMessages(down)
	return q, q.sendCommand("qmp_capabilities", nil)
}

func (q *qemu) readMessages(down func()) {
	defer close(q.responses)
	defer down()
	for d := json.NewDecoder(q.monitor); ; {
		var a qmpMessage
		switch err := d.Decode(&a); {
		case err != nil:
			return
		case a.Event == "RESET":
			down()
		case a.Return != nil || a.Error != nil:
			q.responses <- a
		}
	}
}

// sendCommand sends a command to the monitor, and waits for its response. Commands of the human
// monitor print nothing but errors.
func (q *qemu) sendCommand(command string, arguments any) error {
	message := map[string]any{"execute": command}
	if arguments != nil {
		message["arguments"] = arguments
	}
	if err := json.NewEncoder(q.monitor).Encode(message); err != nil {
		return err
	}
	switch a, ok := <-q.responses; {
	case !ok:
		return fmt.Errorf("%s: QEMU has ended", command)
	case a.Error != nil:
		return fmt.Errorf("%s: %s", command, a.Error.Desc)
	case string(a.Return) != "{}" && string(a.Return) != `""`:
		return fmt.Errorf("%s: %s", command, a.Return)
	}
	return nil
}

func (q *qemu) isRunning() bool {
	if q == nil {
		return false
	}
	select {
	case <-q.ended:
		return false
	default:
		return true
	}
}

func (q *qemu) kill() {
	if q == nil {
		return
	}
	_ = q.cmd.Process.Kill()
	<-q.ended
	_ = q.monitor.Close()
}

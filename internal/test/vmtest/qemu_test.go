package vmtest_test

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"syscall"
)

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
	q.monitor, err = net.FileConn(ours)
	if err != nil {
		return nil, err
	}
	q.cmd.ExtraFiles = []*os.File{theirs}
	q.cmd.Stderr = os.Stderr
	q.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}

	started := make(chan error)
	go func() {
		runtime.LockOSThread() // Pdeathsig fires when the starting thread exits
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

// sendHumanCommand runs a command line in QEMU's human monitor.
func (q *qemu) sendHumanCommand(line string) error {
	return q.sendCommand("human-monitor-command", map[string]string{"command-line": line})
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

//go:build unix

package slurm

import (
	"os/exec"
	"syscall"
)

// isolateProcessGroup shields the command from the terminal's Ctrl-C and makes canceling it kill
// its children too.
func isolateProcessGroup(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
}

//go:build unix

package slurm

import (
	"os/exec"
	"syscall"
)

// isolateProcessGroup keeps the terminal's Ctrl-C from a command, and ends the command's children
// with it.
func isolateProcessGroup(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
}

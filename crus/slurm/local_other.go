//go:build !unix

package slurm

import "os/exec"

// isolateProcessGroup does nothing on systems without process groups.
func isolateProcessGroup(*exec.Cmd) {}

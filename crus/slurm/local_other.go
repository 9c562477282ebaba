//go:build !unix

package slurm

import "os/exec"

// isolate does nothing on systems without process groups.
func isolate(*exec.Cmd) {}

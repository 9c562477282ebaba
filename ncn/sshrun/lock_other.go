//go:build !(darwin || dragonfly || freebsd || illumos || linux || netbsd || openbsd)

package sshrun

import "os"

// tryFlock does nothing on systems without flock, so only calls of one Runner exclude each other.
func tryFlock(*os.File) (bool, error) { return true, nil }

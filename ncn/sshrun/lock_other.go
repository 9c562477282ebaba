//go:build !(darwin || dragonfly || freebsd || illumos || linux || netbsd || openbsd)

package sshrun

import "os"

// tryFlock does nothing on systems without flock, so only calls on the same Runner are serialized.
func tryFlock(*os.File) (bool, error) { return true, nil }

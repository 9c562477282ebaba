// Package packagetest runs the script of the built-in action patch with real apt, dnf 4 and zypper:
//
//	make -C internal/test package-managers
//
// Each test has its own chroot, which is an overlay on a Debian image in a private mount namespace,
// and its own mirrors on loopback. The tests need root. No release of Debian has dnf 5, so a
// stand-in plays it.
package packagetest

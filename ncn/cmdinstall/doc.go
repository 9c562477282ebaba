// Package cmdinstall provides an [ncn.Installer] that runs a site's own commands to control a
// provisioning system such as Foreman or Cobbler. The commands arm a node, so that its next network
// boot reinstalls it, and disarm it again.
//
// The provisioning system decides which disks it erases, so the plan's choice of disks is not
// enforced. If a node has other disks, each of them needs consent (see [ncn.Loss]). The
// provisioning system must also disarm the node when the installation ends. Otherwise, a node that
// boots from the network first is reinstalled in a loop.
//
// See docs/reference/installers.md for each command's contract and environment, and for Foreman and
// Cobbler commands.
package cmdinstall

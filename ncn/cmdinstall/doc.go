// Package cmdinstall is an [ncn.Installer] that runs a site's own commands, for a provisioning
// system such as Foreman or Cobbler.
//
// That system decides which disks it erases, so the disks of a plan are not enforced: a node with
// other disks needs consent for each (see [ncn.Loss]). The system must also disarm the node when
// the installation ends, or a node that boots from the network first is installed again and again.
//
// docs/installer-commands.md has the contract of each command, its environment, and the commands
// for Foreman and Cobbler.
package cmdinstall

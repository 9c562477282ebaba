// Package netboot reinstalls nodes with a stock installer, such as FAI or Anaconda, which it serves
// through package bootsrv. Set ncn.Site.Installer to an [Installer]. See docs/guides/reinstall.md
// for a guide and the trust model.
//
// Booting the installer changes nothing by itself. The install template runs the guard, a shell
// script that reports the node's board and disks to the server and receives either the planned
// devices or a refusal. After a refusal, the guard reboots the node into its old OS installation.
//
// An order arms a node, so that its next network boot starts the installer, and allows one
// installation. The first request uses it up, so a node cannot be reinstalled in a loop. The server
// hands out the devices only after the run has repeated its safety checks. That permission lasts
// two minutes, even if this program dies. If the guard fails after receiving it, the node halts.
// When the installation is complete, the guard gives the new OS installation the old one's place in
// the UEFI boot order and reports the new host keys.
//
// [Installer.Handler] lists the endpoints. [Templates] has templates to start from, and [Lint]
// checks yours. Examples: ExampleNew and ExampleLint.
package netboot

// Source files:
//
//	installer.go listen.go    the owner's side: Check, Arm, Admit, Status, Disarm; the process's own listener
//	order.go addresses.go     orders in the journal; finding an order by an address
//	director.go disks.go      the public endpoints; matching the disks
//	templates.go guard.sh     the shipped files
//	lint.go fai.go            checks of templates; FAI's archive

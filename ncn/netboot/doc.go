// Package netboot reinstalls nodes with a stock installer, such as FAI or Anaconda, which it serves
// through package bootsrv. An [Installer] belongs in ncn.Site.Installer. docs/reinstall.md is the
// guide, and says what is trusted.
//
// Booting the installer changes nothing. Its template runs the guard, a shell script that shows the
// node's board and disks, and gets the planned devices or a refusal. After a refusal the guard
// reboots the node, and the old system starts. An order permits one installation. The first request
// uses the order up, so a node cannot be installed in a loop. The devices are handed out only after
// the run has repeated its safety checks. That permission lasts two minutes, even if this program
// dies. If the guard fails after it, the node halts. At the end the guard puts the new system in
// the old one's place in UEFI's boot order, and reports the new host keys.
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

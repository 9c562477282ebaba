// Package netboot reinstalls nodes with a stock installer, such as FAI or Anaconda, which it serves
// through package bootsrv. An [Installer] belongs in ncn.Site.Installer. docs/reinstall.md is the
// guide, and says what is trusted.
//
// Booting the installer changes nothing. Its template runs the guard, a shell script that shows the
// node's board and disks, and gets the planned devices or a refusal. After a refusal the guard
// reboots the node, and the old system starts. The first request uses the order up, so a node
// cannot be installed in a loop. The devices are handed out only after the run has checked its
// gates again. That admission lasts two minutes, even if the driver dies. If the guard fails after
// it, the node halts. At the end the guard puts the new system in the old one's place in UEFI's
// boot order, and reports the new host keys.
//
// # Orders
//
// An order is a sequence of requests ([journal.Journal].Signal) in the node's run, so every
// process with that journal can answer the node. A server stores its event first, reads the run
// again, and answers what the journal says: the order of the requests decides each race. The
// journal has only hashes of tickets and secrets. An order ends with its run: the node gets no more
// files, but an installation that has begun may still report its end.
//
// # Endpoints
//
// Bodies are text, with one "key value" in each line. A node is known by its source address.
//
//	GET  /boot/ipxe          "exit 1"; for an armed node a new ticket, and a chain to /kickstart/PATH.ipxe
//	GET  /boot/guard.sh      the guard
//	GET  /boot/fai/NAME.tar  the sections of kickstarts/NAME.fai, as an archive for FAI
//	POST /boot/begin         ticket, secret, uuid, and "disk DEVICE SIZE WWN SERIAL" for each disk;
//	                         "problem REASON" ends the order, as "obstacle DEVICE REASON" does
//	                         for a disk to erase;
//	                         the answer has order, image-path, image-version, erase and authorized-key
//	POST /boot/done          ticket, secret, hostkey
//	POST /boot/failed        ticket, secret, reason
//	POST /boot/peer          tells another controller whether this server reads its journal
//
// 503 means "ask again", and 403 is a refusal. The other endpoints of package bootsrv answer only a
// node whose installation is ordered or under way. Templates see the order as .attr._order,
// .attr._image_path, .attr._image_version and .attr._mirror. [Templates] has examples, and [Lint]
// checks them.
//
// # Source files
//
//	installer.go listen.go    the driver's side: Check, Arm, Admit, Status, Disarm; the process's own listener
//	order.go addresses.go     orders in the journal; finding an order by an address
//	director.go disks.go      the public endpoints; matching the disks
//	templates.go guard.sh     the shipped files
//	lint.go fai.go            checks of templates; FAI's archive
package netboot

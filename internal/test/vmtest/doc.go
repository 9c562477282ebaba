// Package vmtest rebuilds virtual management nodes, one after another: a worker, a master and a
// storage node in QEMU, with Linux RAID, LVM, LUKS, XFS, OpenSSH, a BMC that speaks IPMI, and
// network boot. Fakes that agree with themselves once hid that real workers were refused; these
// nodes have real ones' disks.
//
//	make -C internal/test vm-csm-rebuild
//
// The images are made first, by root on Debian, and kept in the user's cache (images.sh). The tests
// install each node once, take a snapshot, and begin each scene with it. Without images they are
// skipped by name. KVM is not needed; a node has 640 MiB of memory. A scene fails when its node has
// written nothing to console or disks for five minutes.
//
// All else is a cluster of package fakes, which plays the node's site: inventory, boot parameters,
// Kubernetes, etcd, Ceph. Its checks hold here too ([fakes.Cluster.Check]), and its faults act on
// calls to the virtual node (ConnectHardware).
//
// On the node, /init plays dracut of CSM 1.2, and /etc/rc plays systemd and cloud-init. Stand-ins
// are systemctl (a few services), kubelet, containerd, crictl, etcd and ceph-osd (processes that
// hold disks as the real ones do), make-osds (which lays out the disks of OSDs as ceph-volume
// does), and goss (one test). There is no rpm, so that no documentation is installed. The firmware
// boots from the network whatever the boot override says.
//
// A machine without disks boots from package bootsrv: bootserver_test.go.
//
// Where to look next: scenes_test.go for what is shown, lab_test.go for the site, machine_test.go
// for the hardware, guest/ for what runs on the node. A node that does not come up says why in
// console.log, whose end the test prints.
//
// [fakes.Cluster.Check]: https://pkg.go.dev/github.com/ncnkit/lifecycle/fakes#Cluster.Check
// ConnectHardware:
// https://pkg.go.dev/github.com/ncnkit/lifecycle/fakes#Machine.ConnectHardware
package vmtest

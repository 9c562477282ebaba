// Package vmtest rebuilds a worker, a master and a storage node in QEMU, with Linux RAID, LVM,
// LUKS, XFS, OpenSSH, IPMI and network boot. The nodes have the disk layouts of real ones, which
// catches mistakes that the fakes share with the code under test.
//
//	make -C internal/test vm-csm-rebuild
//
// This first builds and caches the images with images.sh, which needs root on Debian. Without
// images, the tests are skipped. Each node is installed once, and every scenario starts from that
// snapshot. A node needs 640 MiB of memory, and no KVM. A scenario fails if its node writes nothing
// to its console or disks for 11 minutes.
//
// A fake cluster provides the inventory, boot parameters, Kubernetes, etcd and Ceph. Its invariants
// ([fakes.Cluster.Check]) and injected faults also apply to the virtual node.
//
// On the node, /init stands in for the dracut of CSM 1.2, and /etc/rc for systemd and cloud-init.
// There are also stand-ins for systemctl, crictl, goss and ceph-volume (make-osds). Those for
// kubelet, containerd, etcd and ceph-osd keep disks busy as the real ones do. There is no rpm, so
// the documentation is not installed. The firmware always boots from the network.
//
// The scenarios are in scenarios_test.go, the site in lab_test.go, the hardware in machine_test.go,
// and the node's programs in guest/. A failed test prints the end of the node's console.log.
//
// [fakes.Cluster.Check]: https://pkg.go.dev/github.com/ncnkit/lifecycle/fakes#Cluster.Check
package vmtest

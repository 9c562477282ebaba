// Package itest runs this module's transports against real programs: Debian's OpenSSH server,
// the simulated BMCs of OpenIPMI and pyghmi, ipmitool, FreeIPMI, versitygw, kubectl, etcd, rpm,
// PostgreSQL, Redis, Slurm, Ceph with radosgw, and the kernel's loop devices. It is a module of its
// own, so that nothing that only these tests need reaches a user's build.
//
//	make -C internal/test integration LEVEL=full
//
// This runs install.sh first, which installs the missing programs without starting any service. If
// it cannot download a program, it records that, and the tests that need the program are skipped.
// Any other missing program fails the test.
//
// The tests log in as root on loopback, and run the scripts of package ncn on this very machine.
// They need root, refuse to run on a management node, end only processes that they started, and
// take about twenty minutes. Each of the long ones says how long it took.
//
// [ncn.Wipe] runs unchanged, against a node that is played here: an SSH server in a mount
// namespace, with an /etc, a /run, a /dev and a /sys/block of its own, in which there are only loop
// devices that are backed by the test's own files. In front of each program that erases stands a
// guard, which asks the kernel what is behind a device, and refuses everything else. The kernel
// needs neither a device mapper nor MD: signatures of their members are written as their formats
// are documented.
//
// The tests in databases_test.go rebuild a fake worker whose files belong to a real database. Their
// systemctl is a stand-in; package clustertest uses the real systemd.
//
// TestControllers runs three processes of examples/server against the lab, with their journal in
// three members of etcd.
//
// In TestAPIServer, two processes with two journals maintain workers at the same time. Their API
// server is real, and their machines are fakes.
//
// Ceph runs with three monitors and eight OSDs that keep their data in memory. Its orchestrator
// reaches its hosts through testdata/remoto, which plays them. `go test -run TestRecordCeph
// -ceph.record=DIR` records the responses for package fakes (fakes/testdata/ceph*.txt).
//
// Known differences of the real things, beside those that the tests pass to a conformance suite:
// neither ipmi_sim nor go-ipmi's server drops a datagram that comes twice (TestRepeatedCommand,
// TestRepeatedSetup), and go-ipmi's server is what package fakes/fakebmc serves IPMI with. A loop
// device is of the type "loop" for lsblk, and has no WWN: the node's lsblk says "disk", and udev's
// files in its /run give it one.
//
// Where to look next: rows_test.go for which fault is tested where, programs_test.go for how a
// program is found, sshd_test.go for a server to log in to, node_test.go for a node with disks,
// guard_test.go for what keeps it from others.
//
// [ncn.Wipe]: https://pkg.go.dev/github.com/ncnkit/lifecycle/ncn#Wipe
package itest

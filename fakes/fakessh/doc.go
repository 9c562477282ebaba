// Package fakessh serves SSH for each node of a [fakes.Cluster], so that programs can run their
// real shell commands on fake nodes. A shell interpreter parses and runs each exec request, with
// the commands, files and devices of the fake machine. So tests cover the real quoting and control
// flow, and never touch the real machine.
//
//	world := fakes.New(fakes.Layout{Workers: 3})
//	server, err := fakessh.Serve(fakessh.Config{
//		Cluster:        world,
//		AuthorizedKeys: []ssh.PublicKey{signer.PublicKey()},
//	})
//	if err != nil {
//		return err
//	}
//	defer server.Close()
//	node := lifecycle.Node{Name: "ncn-w001", Addr: server.Addrs()["ncn-w001"]}
//	// Connect with ncn/sshrun, or with the ssh command.
//
// Each node has its own listener, with the host key of the machine's current installation. While
// the machine is down, new connections are closed at once. When the machine goes down, its
// connections and processes end. Faults armed for [fakes.Exec] apply to exec requests: see
// [Config.Names].
//
// # Limitations
//
//   - Shells: dash's messages and the rarely used parts of its language. Functions do not hide the
//     built-in commands kill, pwd and umask; umask in a subshell changes the shell's own; ~user,
//     source and aliases are refused. A background command that keeps standard output open does not
//     keep the session open.
//   - Commands: only those that the scripts of this module use, with the options that they use.
//     Other commands end with status 127, and other options with status 64 and a message that names
//     this package, so that changes of the scripts are noticed.
//   - The scripts of kubeadm and of mounts are not interpreted: package fakes simulates them.
//   - crictl pulls at once. Registries have all images, except those of
//     [fakes.Cluster.FailImagePull]. The sizes of images are generated.
//   - pdsh reaches only iSCSI clients, and does not wait for one that hangs.
//   - goss runs simulated suites: see [fakes.Cluster.FailGossTest]. rpm has one version of a
//     package, and does not unpack packages.
//   - tar does not pad archives to 10 KiB. wipefs prints only the first copy of a signature, and no
//     UUID. systemctl accepts all units. perl runs only one program, which checks whether a device
//     is in use.
//   - Users: everybody is root, and permissions are recorded but not checked.
//   - SSH: no terminals, subsystems, forwarding, agent or environment; exec requests only.
//   - Memory, load and time: commands use none, except sleep, which takes at most 5 ms.
//   - [fakes.Cluster.DelayEffect] and [fakes.Cluster.ServeStale] for commands.
//
// See also: [Serve] and [Config]; package ncn/sshrun for a client.
package fakessh

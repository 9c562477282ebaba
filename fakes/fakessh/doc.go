// Package fakessh serves SSH for each node of a [fakes.Cluster], so that programs can run their
// real shell commands on fake nodes. A shell interpreter parses and runs each exec request, with
// the commands, files and devices of the fake machine. Tests therefore cover the real quoting and
// control flow without touching the real machine.
//
//	cluster := fakes.New(fakes.Layout{Workers: 3})
//	server, err := fakessh.Serve(fakessh.Config{
//		Cluster:        cluster,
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
// connections and processes end. Faults injected for [fakes.Exec] apply to exec requests: see
// [Config.Names].
//
// The shell has only the commands and options that this module's scripts use. [Server] lists the
// limitations. ExampleServe is a complete program.
//
// This package is unstable: its Go API may change in any minor release.
package fakessh

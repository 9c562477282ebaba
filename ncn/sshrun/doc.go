// Package sshrun runs commands on nodes over SSH. Its [Runner] is the [lifecycle.Runner] for real
// sites.
//
//	exec := sshrun.New(sshrun.Config{
//		User:       "root",
//		KeyFile:    "/root/.ssh/id_ed25519",
//		KnownHosts: "/etc/lifecycle/known_hosts",
//	})
//	defer exec.Close()
//	node := lifecycle.Node{Name: "ncn-w001", Addr: "10.252.1.7"}
//	result, err := exec.Run(ctx, node, lifecycle.Command{
//		Name:   "uptime",
//		Script: "cat /proc/uptime",
//	})
//
// Guarantees:
//
//   - A node's shell parses only the command's constant script. Arguments go to standard input, so
//     the shell never parses a name such as "; rm -rf /".
//   - An unknown host is refused. Hosts are known by the known_hosts file (hashed names,
//     @cert-authority and @revoked included), by a host certificate authority, or by the keys in
//     the command. A command with AcceptUnknownHost is the exception: it carries no input, and
//     makes no host known.
//   - A command is never sent twice. When the outcome of a command is unknown, the error is
//     [lifecycle.Unknown].
//   - When a node stops responding, Run returns: after three missed keep-alives, or when the
//     context ends.
//
// The files of OpenSSH work unchanged: known_hosts, keys, and a certificate beside its key.
// [Config] also takes an agent and jump hosts. ssh_config is not read.
//
// One connection is kept per node, and at most [Config.MaxSessions] commands use it at a time. A
// server that allows fewer sessions gets further connections.
//
// See also: [Runner.Run] for the kinds of errors, and [Runner.KeepHostKeys] for nodes that were
// reinstalled. Package fakes/fakessh is a server to test against.
package sshrun

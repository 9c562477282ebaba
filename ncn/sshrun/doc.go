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
//   - The node's shell parses only the command's constant script. Arguments are passed on standard
//     input, so a name such as "; rm -rf /" is never interpreted.
//   - The result is the script's own, whatever the login shell prints before or after it. A login
//     that does not run the script is an error.
//   - Unknown hosts are rejected. A host is trusted through the known_hosts file (including hashed
//     names, @cert-authority and @revoked), a host certificate authority, or the keys pinned in the
//     command. The exception is a command with AcceptUnknownHost, which carries no input and does
//     not make the host trusted.
//   - A command is never sent twice. If its outcome is unknown, the error is [lifecycle.Unknown].
//   - Run does not hang on an unresponsive node. It returns after three missed keep-alives, or when
//     the context ends.
//
// OpenSSH files work unchanged: known_hosts, private keys, and a certificate stored next to its
// key. [Config] also supports an SSH agent and jump hosts. OpenSSH's configuration applies only
// if Config.ConfigFile is set, which requires the ssh command.
//
// The Runner keeps one connection per node and runs up to [Config.MaxSessions] commands on it. If
// the server allows fewer sessions than that, the Runner opens additional connections.
//
// See [Runner.Run] for the error kinds, and [Runner.SetHostKeys] for reinstalled nodes. Package
// fakes/fakessh provides a server for tests.
package sshrun

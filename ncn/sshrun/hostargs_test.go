package sshrun_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

func TestRelativePathsOfHostArgsStartAtDir(t *testing.T) {
	node := startEchoServer(t)
	jump := (&testServer{forwards: true}).listenOnLoopback(t)
	dir := t.TempDir()
	writeFile(t, dir, "project-key", privateKeyPEM(t, "us"))
	writeFile(t, dir, "ssh.cfg", "IdentityFile project-key\nUserKnownHostsFile none\nGlobalKnownHostsFile none\n"+
		"Host gate.invalid\n  HostName 127.0.0.1\n  Port "+jump.port()+"\n  User guard\n")
	cfg := sshrun.Config{
		ConfigFile: writeSSHConfig(t, ""), KnownHosts: knownHostsOf(t, node, jump), Dir: dir,
		HostArgs: func(context.Context, string) ([]string, error) {
			return []string{"-F", "ssh.cfg", "-oUser=pat", "-oPort=" + node.port(), "-J", "gate.invalid"}, nil
		},
	}

	err := runOnce(t, cfg, lifecycle.Node{Name: "n1", Addr: "127.0.0.1"})

	require.NoError(t, err)
	require.Equal(t, "pat", node.lastUser())
	require.Equal(t, "guard", jump.lastUser(), "the jump host is defined only in ssh.cfg")
}

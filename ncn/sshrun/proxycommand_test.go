package sshrun_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// runTunnel lets the test program stand in for a tunnel, such as those of AWS, Google or Teleport.
func runTunnel(address string) {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	go func() {
		_, _ = io.Copy(conn, os.Stdin)
		_ = conn.Close()
	}()
	_, _ = io.Copy(os.Stdout, conn)
}

func TestHostBehindAProxyCommandIsReached(t *testing.T) {
	s := startEchoServer(t)
	program, err := os.Executable()
	require.NoError(t, err)
	log := filepath.Join(t.TempDir(), "log")
	config := writeSSHConfig(t, fmt.Sprintf("IdentityFile ~/key\nHost i-*\n"+
		"ProxyCommand sh -c 'echo %%r@%%h:%%p >>%s; exec %s tunnel %s'", log, program, s.addr))
	r := sshrun.New(sshrun.Config{
		ConfigFile: config, User: "ops", Timeout: hangGuard,
		KnownHosts: writeFile(t, t.TempDir(), "known_hosts", "i-0abc "+authorizedKeyLine(s.hostKeys[0])),
	})
	defer r.Close()

	for range 2 {
		ctx, cancel := context.WithCancel(contextWithDeadline(t))
		result, err := r.Run(ctx, lifecycle.Node{Name: "i-0abc", Addr: "192.0.2.1"}, newCommand("x", "hello"))
		cancel()
		require.NoError(t, err)
		require.Equal(t, "hello\n", string(result.Stdout))
	}

	calls, err := os.ReadFile(log)
	require.NoError(t, err)
	require.Equal(t, "ops@i-0abc:22\n", string(calls), "one proxy serves both commands, and gets the name as from ssh")
}

// The kind is Unavailable, because a proxy also fails while a node is rebooting.
func TestProxyThatFailsShowsItsMessage(t *testing.T) {
	config := writeSSHConfig(t, "IdentityFile ~/key\nProxyCommand sh -c 'echo The token has expired. >&2; exit 1'")

	err := runOnce(t, sshrun.Config{ConfigFile: config, KnownHosts: knownHostsOf(t)}, lifecycle.Node{Name: "n1"})

	require.ErrorIs(t, err, lifecycle.Unavailable)
	require.ErrorContains(t, err, "The token has expired.")
}

func TestProxyThatClosesItsOutputHasEndedTheConnection(t *testing.T) {
	config := writeSSHConfig(t, "IdentityFile ~/key\nProxyCommand sleep 600 >&-")
	r := sshrun.New(sshrun.Config{ConfigFile: config, KnownHosts: knownHostsOf(t), Timeout: time.Hour})
	defer r.Close()

	_, err := r.Run(contextWithDeadline(t), lifecycle.Node{Name: "n1"}, newCommand("x"))

	require.ErrorIs(t, err, lifecycle.Unavailable)
}

// OpenSSH 9.0 does not print the name that it was given.
func TestProxyGetsTheNodesNameFromAnOlderSSH(t *testing.T) {
	config := writeSSHConfig(t, "IdentityFile ~/key\nHostName other\nProxyCommand echo to-%n >&2")
	program, err := exec.LookPath("ssh")
	require.NoError(t, err)
	older := writeFile(t, t.TempDir(), "ssh", "#!/bin/sh\n"+program+` "$@" | grep -v '^host '`)
	require.NoError(t, os.Chmod(older, 0o700))
	t.Setenv("PATH", filepath.Dir(older)+":"+os.Getenv("PATH"))

	err = runOnce(t, sshrun.Config{ConfigFile: config, KnownHosts: knownHostsOf(t)}, lifecycle.Node{Name: "n1"})

	require.ErrorContains(t, err, "to-n1")
}

func TestProxyThatHangsIsEnded(t *testing.T) {
	started := filepath.Join(t.TempDir(), "started")
	require.NoError(t, syscall.Mkfifo(started, 0o600))
	config := writeSSHConfig(t, "IdentityFile ~/key\nProxyCommand sh -c 'echo $$ >"+started+"; exec sleep 600'")
	r := sshrun.New(sshrun.Config{ConfigFile: config, KnownHosts: knownHostsOf(t), Timeout: hangGuard})
	ctx, cancel := context.WithCancel(contextWithDeadline(t))
	pids := make(chan int, 1)
	go func() {
		text, _ := os.ReadFile(started)
		pid, _ := strconv.Atoi(strings.TrimSpace(string(text)))
		pids <- pid
		cancel()
	}()

	_, err := r.Run(ctx, lifecycle.Node{Name: "n1"}, newCommand("x"))
	require.NoError(t, r.Close())

	require.ErrorIs(t, err, context.Canceled)
	require.ErrorIs(t, syscall.Kill(<-pids, 0), syscall.ESRCH)
}

// A compromised kubelet chooses its Node's addresses, and ssh puts them into commands unquoted.
func TestHostileNameRunsNothingOnTheController(t *testing.T) {
	tests := map[string]struct{ addr, user string }{
		"substitution": {addr: "$(id)"},
		"backquotes":   {addr: "`id`"},
		"option":       {addr: "-oProxyCommand=id"},
		"with a port":  {addr: "a;id:22"},
		"port":         {addr: "a:$(id)"},
		"empty port":   {addr: "a:"},
		"IPv6 zone":    {addr: "fe80::1%$(id)"},
		"user":         {user: "$(id)"},
		"user option":  {user: "-oProxyCommand=id"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			mark := filepath.Join(t.TempDir(), "mark")
			config := writeSSHConfig(t, fmt.Sprintf("ProxyCommand touch %s\nMatch exec \"touch %[1]s\"", mark))
			cfg := sshrun.Config{ConfigFile: config, User: tt.user, KnownHosts: knownHostsOf(t)}

			err := runOnce(t, cfg, lifecycle.Node{Name: "n1", Addr: tt.addr})

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.NoFileExists(t, mark)
		})
	}
}

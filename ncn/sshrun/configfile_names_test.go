package sshrun_test

import (
	"context"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// runAsConfigured is like runOnce, but leaves cfg.Timeout as it is.
func runAsConfigured(t *testing.T, cfg sshrun.Config, node lifecycle.Node) error {
	r := sshrun.New(cfg)
	defer r.Close()
	_, err := r.Run(contextWithDeadline(t), node, newCommand("x"))
	return err
}

// recordDial returns the address that a login to the node dials, and the time that it allows for
// that. It opens no socket.
func recordDial(t *testing.T, cfg sshrun.Config, node lifecycle.Node) (dialed string, limit time.Duration) {
	cfg.Signers, cfg.KnownHosts = []ssh.Signer{keyFromSeed(t, "us")}, knownHostsOf(t)
	cfg.Dial = func(ctx context.Context, _, address string) (net.Conn, error) {
		deadline, _ := ctx.Deadline()
		dialed, limit = address, time.Until(deadline)
		return nil, net.ErrClosed
	}
	require.ErrorIs(t, runAsConfigured(t, cfg, node), lifecycle.Unavailable)
	return dialed, limit
}

// ssh reads a number as an IPv4 address, and prints "hostname 0.0.0.101" for 101.
func TestNodeWithANumberForANameIsReachedAtItsAddress(t *testing.T) {
	tests := map[string]struct{ file, name, dialed string }{
		"a number":         {"", "101", "127.0.0.1:22"},
		"two numbers":      {"", "3.14", "127.0.0.1:22"},
		"hexadecimal":      {"", "0x1f", "127.0.0.1:22"},
		"its own port":     {"Host 101\nPort 2", "101", "127.0.0.1:2"},
		"its own HostName": {"Host 101\nHostName 127.0.0.2", "101", "127.0.0.2:22"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			cfg := sshrun.Config{ConfigFile: writeSSHConfig(t, tt.file)}

			dialed, _ := recordDial(t, cfg, lifecycle.Node{Name: tt.name, Addr: "127.0.0.1"})

			require.Equal(t, tt.dialed, dialed)
		})
	}
}

func TestNodeThatIsNamedAfterAnAliasIsReachedAtTheAlias(t *testing.T) {
	file := writeSSHConfig(t, "Host web-1\nHostName 127.0.0.2\nHost Web_1\nHostName 127.0.0.3")
	cfg := sshrun.Config{ConfigFile: file}

	dialed, _ := recordDial(t, cfg, lifecycle.Node{Name: "web-1", Addr: "Web_1"})

	require.Equal(t, "127.0.0.3:22", dialed)
}

func TestConnectTimeoutApplies(t *testing.T) {
	tests := map[string]struct {
		file          string
		timeout, want time.Duration
	}{
		"not set":           {want: 10 * time.Second},
		"longer":            {file: "ConnectTimeout 40", want: 40 * time.Second},
		"shorter":           {file: "ConnectTimeout 5", want: 5 * time.Second},
		"Config goes first": {file: "ConnectTimeout 40", timeout: 20 * time.Second, want: 20 * time.Second},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			cfg := sshrun.Config{ConfigFile: writeSSHConfig(t, tt.file), Timeout: tt.timeout}

			_, limit := recordDial(t, cfg, lifecycle.Node{Name: "n1"})

			require.LessOrEqual(t, limit, tt.want)
			require.Greater(t, limit, tt.want/2)
		})
	}
}

func TestConnectTimeoutEndsTheWaitForASilentHost(t *testing.T) {
	near, far := net.Pipe()
	defer far.Close()
	hasWaitedForLogin := time.AfterFunc(10*time.Second, func() {})
	cfg := sshrun.Config{
		ConfigFile: writeSSHConfig(t, "ConnectTimeout 1"), Signers: []ssh.Signer{keyFromSeed(t, "us")},
		KnownHosts: knownHostsOf(t),
		Dial:       func(context.Context, string, string) (net.Conn, error) { return near, nil },
	}

	err := runAsConfigured(t, cfg, lifecycle.Node{Name: "n1"})

	require.ErrorIs(t, err, lifecycle.Unavailable)
	require.ErrorContains(t, err, "within 1s")
	require.True(t, hasWaitedForLogin.Stop(), "the default timeout has applied")
}

// lateSigner signs only after the time for connecting is over, like a key that must be touched.
type lateSigner struct {
	ssh.Signer
	connecting *atomic.Pointer[context.Context]
}

func (s lateSigner) Sign(rand io.Reader, data []byte) (*ssh.Signature, error) {
	<-(*s.connecting.Load()).Done()
	return s.Signer.Sign(rand, data)
}

func TestConnectTimeoutDoesNotLimitTheAuthentication(t *testing.T) {
	s := startEchoServer(t)
	signer := lateSigner{keyFromSeed(t, "us"), new(atomic.Pointer[context.Context])}
	cfg := sshrun.Config{
		ConfigFile: writeSSHConfig(t, "ConnectTimeout 2"), Signers: []ssh.Signer{signer},
		KnownHosts: knownHostsOf(t, s),
		Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			signer.connecting.Store(&ctx)
			return new(net.Dialer).DialContext(ctx, network, address)
		},
	}

	require.NoError(t, runAsConfigured(t, cfg, s.asNode()))
}

func TestOddWordsRunNothing(t *testing.T) {
	words := []string{
		"-oProxyCommand=mark", "-v", "a b", "a\tb", " a", "%h", "a%r", "a%%", "a'b", `a"b`, "a';mark;'", `a";mark;"`,
		"a\nmark", "a\n", "a\rmark", "$(mark)", "`mark`", "a;mark", "a|mark", "a&mark", "a>marker", "*", "~", "a\x00",
		"fe80::1%$(mark)", "[;mark]:22", "a:22;mark", "a,-v",
	}
	fields := map[string]func(*sshrun.Config, *lifecycle.Node, string){
		"name":      func(_ *sshrun.Config, n *lifecycle.Node, word string) { n.Name = word },
		"address":   func(_ *sshrun.Config, n *lifecycle.Node, word string) { n.Addr = word },
		"user":      func(c *sshrun.Config, _ *lifecycle.Node, word string) { c.User = word },
		"jump":      func(c *sshrun.Config, _ *lifecycle.Node, word string) { c.ProxyJump = word },
		"jump user": func(c *sshrun.Config, _ *lifecycle.Node, word string) { c.ProxyJump = word + "@127.0.0.1" },
	}
	// The proxy only records its arguments, and opens no socket.
	file := writeSSHConfig(t, "Match exec \"true %h %n %r %p\"\nCompression no\nHost *\nProxyCommand proxy %h %n %r %p")
	bin := t.TempDir()
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	for name, script := range map[string]string{"mark": ": >marker", "proxy": `printf '%s\n' "$@" >args`} {
		require.NoError(t, os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\n"+script+"\n"), 0o700))
	}

	for field, set := range fields {
		for _, word := range words {
			t.Run(field+" "+word, func(t *testing.T) {
				t.Chdir(t.TempDir())
				cfg := sshrun.Config{
					User: "ops", Signers: []ssh.Signer{keyFromSeed(t, "us")}, KnownHosts: knownHostsOf(t),
					ConfigFile: file,
				}
				node := lifecycle.Node{Name: "web1", Addr: "127.0.0.1"}
				set(&cfg, &node, word)

				require.Error(t, runOnce(t, cfg, node))

				require.NoFileExists(t, "marker", "a name was run as a command")
				if args, err := os.ReadFile("args"); err == nil {
					require.Equal(t, 4, strings.Count(string(args), "\n"), "%q", args)
				}
			})
		}
	}
}

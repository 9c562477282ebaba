package sshrun_test

import (
	"crypto/sha256"
	"encoding/pem"
	"fmt"
	"net"
	"os/user"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

func TestConfigFile(t *testing.T) {
	seed := sha256.Sum256([]byte("own key"))
	key := ed25519Key(seed[:])
	block, err := ssh.MarshalPrivateKey(key, "")
	require.NoError(t, err)
	public, err := ssh.NewPublicKey(key.Public())
	require.NoError(t, err)
	local, err := user.Current()
	require.NoError(t, err)
	home := t.TempDir()
	t.Setenv("HOME", home)
	writeFile(t, home, "key", string(pem.EncodeToMemory(block)))

	const (
		route  = "  HostName 127.0.0.1\n  Port NODEPORT\n"
		common = "Host *\n  User ops\n  IdentityFile ~/missing\n  IdentityFile ~/key\n"
		gate   = "Host gate\n  HostName 127.0.0.1\n  Port GATEPORT\n  User guard\n"
	)
	for name, tt := range map[string]struct {
		file, user         string
		kind               lifecycle.Kind
		nodeUser, gateUser string
	}{
		"by name":           {file: "Host n1\n" + route + common, nodeUser: "ops"},
		"by address":        {file: "Host 192.0.2.*\n" + route + common, nodeUser: "ops"},
		"match":             {file: "Match host n1\n" + route + common, nodeUser: "ops"},
		"Config goes first": {file: "Host n1\n" + route + common, user: "admin", nodeUser: "admin"},
		"jump host": {
			file: gate + "Host n1\n  ProxyJump gate\n" + route + common, user: "admin", nodeUser: "admin", gateUser: "guard",
		},
		"no user": {file: route + "IdentityFile ~/key\n", nodeUser: local.Username},
		"jump host without a user": {
			file: "IdentityFile ~/key\nHost n1\n  ProxyJump 127.0.0.1:GATEPORT\n" + route,
			user: "admin", nodeUser: "admin", gateUser: local.Username,
		},
		"loop of jump hosts": {file: gate + common + "  ProxyJump gate\n", kind: lifecycle.Invalid},
		"proxy command":      {file: "Host n1\n  ProxyCommand nc %h %p\n" + route + common, kind: lifecycle.Invalid},
		"late match":         {file: "Host n1\n" + route + common + "Match host 127.0.0.1\n  User ops\n", kind: lifecycle.Invalid},
		"match exec":         {file: "Match exec true\n" + route + common, kind: lifecycle.Invalid},
		"no usable key":      {file: "Host n1\n  IdentityFile ~/missing\n" + route, kind: lifecycle.Invalid},
	} {
		t.Run(name, func(t *testing.T) {
			node := (&testServer{session: echoSession, us: public}).listenOnLoopback(t)
			jump := (&testServer{forwards: true, us: public}).listenOnLoopback(t)
			_, nodePort, _ := net.SplitHostPort(node.addr)
			_, gatePort, _ := net.SplitHostPort(jump.addr)
			text := strings.NewReplacer("NODEPORT", nodePort, "GATEPORT", gatePort).Replace(tt.file)
			cfg := sshrun.Config{
				ConfigFile: writeFile(t, t.TempDir(), "config", text), User: tt.user,
				KnownHosts: knownHostsOf(t, node, jump),
			}
			err := runOnce(t, cfg, lifecycle.Node{Name: "n1", Addr: "192.0.2.1"})
			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			require.Equal(t, tt.nodeUser, node.lastUser())
			require.Equal(t, tt.gateUser, jump.lastUser())
		})
	}
	missing := sshrun.Config{ConfigFile: filepath.Join(home, "none")}
	require.ErrorIs(t, runOnce(t, missing, lifecycle.Node{Name: "n1"}), lifecycle.Invalid)
}

func (s *testServer) lastUser() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.user
}

// Like sshd, the server ends a connection after six refused keys.
func TestAgentWithTooManyKeysNamesTheRemedy(t *testing.T) {
	var seeds []string
	for i := range 7 {
		seeds = append(seeds, fmt.Sprint("other", i))
	}
	s := (&testServer{session: echoSession}).listenOnLoopback(t)
	cfg := sshrun.Config{AgentSocket: serveAgent(t, append(seeds, "us")...), KnownHosts: knownHostsOf(t, s)}
	err := runOnce(t, cfg, s.asNode())
	require.ErrorIs(t, err, lifecycle.Unauthenticated)
	require.ErrorContains(t, err, ".pub file")

	cfg.KeyFile = writeFile(t, t.TempDir(), "id.pub", authorizedKeyLine(keyFromSeed(t, "us")))
	require.NoError(t, runOnce(t, cfg, s.asNode()))
}

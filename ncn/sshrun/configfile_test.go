package sshrun_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

func TestConfigFile(t *testing.T) {
	public := keyFromSeed(t, "own key").PublicKey()
	local, err := user.Current()
	require.NoError(t, err)
	home := t.TempDir()
	t.Setenv("HOME", home)
	writeFile(t, home, "key", privateKeyPEM(t, "own key"))

	const (
		route  = "  HostName 127.0.0.1\n  Port NODEPORT\n"
		common = "Host *\n  User ops\n  IdentityFile ~/missing\n  IdentityFile ~/key\n"
		gate   = "Host gate\n  HostName 127.0.0.1\n  Port GATEPORT\n  User guard\n"
	)
	tests := map[string]struct {
		file, user         string
		kind               lifecycle.Kind
		nodeUser, gateUser string
	}{
		"by name":           {file: "Host n1\n" + route + common, nodeUser: "ops"},
		"by address":        {file: "Host 192.0.2.*\n" + route + common, nodeUser: "ops"},
		"match":             {file: "Match host n1\n" + route + common, nodeUser: "ops"},
		"Config goes first": {file: "Host n1\n" + route + common, user: "admin", nodeUser: "admin"},
		"jump host": {
			file:     gate + "Host n1\n  ProxyJump gate\n" + route + common,
			user:     "admin",
			nodeUser: "admin",
			gateUser: "guard",
		},
		"no user": {file: route + "IdentityFile ~/key\n", nodeUser: local.Username},
		"jump host without a user": {
			file: "IdentityFile ~/key\nHost n1\n  ProxyJump 127.0.0.1:GATEPORT\n" + route,
			user: "admin", nodeUser: "admin", gateUser: local.Username,
		},
		"loop of jump hosts": {file: gate + common + "  ProxyJump gate\n", kind: lifecycle.Invalid},
		"proxy command":      {file: "Host n1\n  ProxyCommand nc %h %p\n" + route + common, kind: lifecycle.Invalid},
		"late match": {
			file: "Host n1\n" + route + common + "Match host 127.0.0.1\n  User ops\n",
			kind: lifecycle.Invalid,
		},
		"match exec":    {file: "Match exec true\n" + route + common, kind: lifecycle.Invalid},
		"no usable key": {file: "Host n1\n  IdentityFile ~/missing\n" + route, kind: lifecycle.Invalid},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			node := (&testServer{session: echoSession, clientKey: public}).listenOnLoopback(t)
			jump := (&testServer{forwards: true, clientKey: public}).listenOnLoopback(t)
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

func TestConfigFileAgreesWithOpenSSHOrIsRejected(t *testing.T) {
	const rejected = ""
	tests := map[string]struct{ file, included, user string }{
		"further criteria":     {file: "Match host * exec \"false\"\nUser a", user: rejected},
		"a user criterion":     {file: "Match user git\nPort 2", user: rejected},
		"a pattern list":       {file: "Match host m*,N*\nUser a", user: "a"},
		"a negated pattern":    {file: "Match host n*,!n1\nUser a", user: "fallback"},
		"a tab":                {file: "Host m1\tn1\nUser a", user: "a"},
		"quotes and equals":    {file: "Host = \"n1\"\r\nUser=\"a\" # b", user: "a"},
		"a comment":            {file: "Host m1 # n1\nUser a", user: "fallback"},
		"an unrelated block":   {file: "Match user git\nForwardAgent no\nMatch all\nUser a", user: "a"},
		"Fedora":               {file: "Match final all\nInclude a*", included: "Compression no", user: "fallback"},
		"a quoted Include":     {file: `Include missing "~/.ssh/a b"`, included: "Host m1\tn1\nUser a", user: "a"},
		"included criteria":    {file: "Include a*", included: "Match host * exec false\nUser a", user: rejected},
		"Include under Match":  {file: "Match user git\nInclude a*", included: "Host *\nUser a", user: rejected},
		"Include under Host":   {file: "Host n1\nInclude a*", included: "User a", user: "a"},
		"Include for others":   {file: "Host m1\nInclude a*", included: "Host n1\nUser a", user: "fallback"},
		"nested Host blocks":   {file: "Host n*\nInclude a*", included: "Host n2\nUser a", user: rejected},
		"lines after Include":  {file: "Include a*\nUser b", included: "Host m1\nUser a", user: "b"},
		"an included HostName": {file: "Include a*\nMatch host n1\nUser a", included: "HostName x", user: rejected},
		"an Include loop":      {file: "Include a*", included: "Include a*", user: rejected},
		"Include with a token": {file: "Include %h.conf", user: rejected},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), ".ssh")
			t.Setenv("HOME", filepath.Dir(dir))
			require.NoError(t, os.Mkdir(dir, 0o700))
			writeFile(t, dir, "a b", tt.included)
			file := writeFile(t, dir, "config", tt.file+"\nHost *\nUser fallback\n")
			r := sshrun.New(sshrun.Config{ConfigFile: file})
			defer r.Close()

			got, err := r.LoginUser(lifecycle.Node{Name: "n1"})

			if tt.user == rejected {
				require.ErrorIs(t, err, lifecycle.Invalid)
				return
			}
			require.NoError(t, err)
			require.Equal(t, tt.user, got)
			if _, err := exec.LookPath("ssh"); err == nil {
				out, err := exec.CommandContext(t.Context(), "ssh", "-G", "-F", file, "n1").Output()
				require.NoError(t, err)
				require.Contains(t, strings.Split(string(out), "\n"), "user "+got)
			}
		})
	}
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
	s := startEchoServer(t)
	cfg := sshrun.Config{AgentSocket: serveAgent(t, append(seeds, "us")...), KnownHosts: knownHostsOf(t, s)}

	err := runOnce(t, cfg, s.asNode())
	require.ErrorIs(t, err, lifecycle.Unauthenticated)
	require.ErrorContains(t, err, ".pub file")

	cfg.KeyFile = writeFile(t, t.TempDir(), "id.pub", authorizedKeyLine(keyFromSeed(t, "us")))
	require.NoError(t, runOnce(t, cfg, s.asNode()))
}

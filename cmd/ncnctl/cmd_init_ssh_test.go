package main

import (
	"bytes"
	"cmp"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/sitefile"
)

func runInit(t *testing.T, args ...string) (file string, code int, output string) {
	file = filepath.Join(useEmptyHome(t), "site.yaml")
	var out bytes.Buffer
	code = run(t.Context(), append([]string{"--site", file, "init"}, args...), strings.NewReader(""), &out, &out, noEnv)
	return file, code, out.String()
}

func TestInitSSHListsTheHosts(t *testing.T) {
	type nodes = map[string]sitefile.Node
	host := sitefile.Node{Role: lifecycle.Standalone}
	tests := map[string]struct {
		nodes nodes
		user  string
	}{
		"web1 web2":                 {nodes: nodes{"web1": host, "web2": host}},
		"web[01-02],db":             {nodes: nodes{"web01": host, "web02": host, "db": host}},
		"web1.example.org 10.0.0.5": {nodes: nodes{"web1.example.org": host, "10.0.0.5": host}},
		"no 010 null":               {nodes: nodes{"no": host, "010": host, "null": host}},
		"web1:2222":                 {nodes: nodes{"web1": {Role: lifecycle.Standalone, Addr: "web1:2222"}}},
		"web1, 101,":                {nodes: nodes{"web1": host, "101": host}},
		"web_1":                     {nodes: nodes{"web-1": {Role: lifecycle.Standalone, Addr: "web_1"}}},
		"root@Web1":                 {nodes: nodes{"web1": {Role: lifecycle.Standalone, Addr: "Web1"}}, user: "root"},
		"root@web1":                 {nodes: nodes{"web1": host}, user: "root"},
		"deploy@web[1-2]":           {nodes: nodes{"web1": host, "web2": host}, user: "deploy"},
	}
	for hosts, want := range tests {
		t.Run(hosts, func(t *testing.T) {
			file, code, output := runInit(t, strings.Fields("ssh "+hosts)...)

			require.Equal(t, exitOK, code, output)
			s, err := sitefile.Load(file)
			require.NoError(t, err)
			defer s.Close()
			require.Equal(t, want.nodes, s.File.Nodes)
			require.Equal(t, cmp.Or(want.user, osUser()), s.File.SSH.User)
			needsSudo := s.File.SSH.User != "root" // the default user is the one who runs this test
			require.Equal(t, needsSudo, s.File.SSH.Sudo)
			require.Nil(t, s.NCN.Kube)
			require.Equal(t, filepath.Join(filepath.Dir(file), "journal", "maintenance-locks.json"), s.NCN.LockFile)
		})
	}
}

func TestInitRefusesBadHosts(t *testing.T) {
	tests := map[string][]string{
		"a second user":         {"ssh", "a@web1", "--ssh-user", "b"},
		"a user for Slurm":      {"slurm", "--ssh-user", "b"},
		"no hosts":              {"ssh"},
		"an unset variable":     {"ssh", "web1", ""},
		"a duplicate":           {"ssh", "web[1-3]", "web2"},
		"one host, two ports":   {"ssh", "web1:22", "web1:23"},
		"two aliases, one name": {"ssh", "web_1", "web-1"},
		"YAML":                  {"ssh", "web1\ninCluster: true"},
		"a URL":                 {"ssh", "ssh://web1:22"},
		"IPv6":                  {"ssh", "2001:db8::1"},
		"IPv6 with a port":      {"ssh", "[2001:db8::1]:22"},
		"a port out of range":   {"ssh", "web1:65536"},
		"an empty user":         {"ssh", "@web1"},
		"two users":             {"ssh", "a@web1", "b@web2"},
		"a user for one host":   {"ssh", "a@web1", "web2"},
		"hosts for Kubernetes":  {"kubernetes", "web1"},
		"hosts for CSM":         {"csm", "web1"},
	}
	for name, args := range tests {
		t.Run(name, func(t *testing.T) {
			file, code, output := runInit(t, args...)

			require.Equal(t, exitRefused, code, output)
			require.NoFileExists(t, file)
		})
	}
}

func TestInitRequiresTheKind(t *testing.T) {
	file, code, output := runInit(t)

	require.Equal(t, exitUsage, code, output)
	require.Contains(t, output, "kubernetes")
	require.NoFileExists(t, file)
}

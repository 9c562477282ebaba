package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const sudoSite = "ssh: {user: ops, sudo: true, key: id, knownHosts: known_hosts}\n"

func writeSudoSite(t *testing.T, keys string) string {
	path := filepath.Join(t.TempDir(), "site.yaml")
	text := "cluster: web\njournal: journal\ninventory: file\n" +
		"nodes: {web1: {role: standalone, addr: 127.0.0.1}}\n" + keys
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func TestUnusableSudoPasswordFlagIsRejected(t *testing.T) {
	tests := map[string]struct {
		command, keys, want string
		hasNoTerminal       bool
	}{
		"no terminal":     {command: "jobs", keys: sudoSite, hasNoTerminal: true, want: "-K needs a terminal"},
		"detached job":    {command: "reboot web1 --detach", keys: sudoSite, want: "start ncnctl serve with -K"},
		"detached resume": {command: "continue 1 --detach", keys: sudoSite, want: "start ncnctl serve with -K"},
		"no site":         {command: "version", keys: sudoSite, want: "version takes no password"},
		"no sudo":         {command: "jobs", keys: "ssh: {key: id, knownHosts: hosts}", want: "set ssh.sudo"},
		"empty password":  {command: "jobs", keys: sudoSite, want: "the password for sudo is empty"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			args := append(strings.Fields(tt.command), "-K", "--site", writeSudoSite(t, tt.keys))
			var out syncBuffer

			code := run(t.Context(), args, nil, &out, &out, noEnv, func(a *app) {
				a.canAsk = !tt.hasNoTerminal
				a.readHidden = func() ([]byte, error) { return nil, nil }
			})

			require.NotEqual(t, exitOK, code)
			require.Contains(t, strings.Join(strings.Fields(out.String()), " "), tt.want)
		})
	}
}

// "unattended --every" loads the site again for each run.
func TestSudoPasswordIsAskedOnce(t *testing.T) {
	var out syncBuffer
	a := newApp(globalFlags{Site: writeSudoSite(t, sudoSite), AskSudoPassword: true}, nil, nil, &out, &out, noEnv)
	a.readHidden = func() ([]byte, error) { return []byte("hunter2"), nil }
	_, err := a.openSite()
	require.NoError(t, err)

	require.NoError(t, new(unattendedCmd).reloadSite(a))
	defer a.closeSite()

	require.Equal(t, "hunter2", a.site.SudoPassword.Reveal())
	require.Equal(t, "Password for sudo on the nodes: \n", out.String())
}

func TestSuggestedCommandsKeepTheSudoPasswordFlag(t *testing.T) {
	a := &app{globalFlags: globalFlags{AskSudoPassword: true}}

	require.Equal(t, "ncnctl -K continue 1", a.formatNcnctlCommand("continue", "1"))
	require.Contains(t, a.formatSSHNcnctlCommand("m2", "/srv", "continue", "1"), " -K continue 1")
}

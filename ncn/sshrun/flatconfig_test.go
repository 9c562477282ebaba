package sshrun

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	sshconfig "github.com/kevinburke/ssh_config"
	"github.com/stretchr/testify/require"
)

// Whatever a file and its included file contain, they are rejected or become plain Host blocks.
// They can neither override a setting before them nor hide one after them.
func FuzzFlatConfig(f *testing.F) {
	f.Add("Host n1\tn2\n  User a # comment\r\n  Port=2", "")
	f.Add("Host = \"n 1\nUser \"a", "")
	f.Add("Host \nUser \n", "")
	f.Add("HostName x\nMatch host n*,!n2\nUser a", "")
	f.Add("Match user git\nInclude inc*", "Host *\nProxyCommand nc %h %p")
	f.Add("Host n*\nInclude missing included", "Host n2\nIdentityFile key")
	f.Add("Include included", "Include included")
	f.Add("Include %h [", "")

	const (
		before = "User first\n"
		after  = "\nHost *\nIdentityFile last\n"

		setting    = `(hostname|port|user|proxyjump|identityfile|identitiesonly|proxycommand|hostkeyalias) .*\n`
		hostBlocks = `^(Host .*\n` + setting + `(Unsupported .*\n)?)+$`
	)
	dir := filepath.Join(f.TempDir(), ".ssh")
	f.Setenv("HOME", filepath.Dir(dir))
	require.NoError(f, os.Mkdir(dir, 0o700))

	f.Fuzz(func(t *testing.T, text, included string) {
		if strings.Contains(text+included, "/") {
			t.Skip("an Include could read any file on this machine")
		}
		path := filepath.Join(dir, "config")
		require.NoError(t, os.WriteFile(path, []byte(before+text+after), 0o600))
		require.NoError(t, os.WriteFile(filepath.Join(dir, "included"), []byte(included), 0o600))

		var flat flatConfig
		if err := flat.addFile(path, configBlock{hosts: "*"}, 0); err != nil {
			return
		}
		require.Regexp(t, hostBlocks, string(flat.text))

		file, err := sshconfig.DecodeBytes(flat.text)
		if err != nil {
			return
		}
		settings := readHostSettings(file, "n1")
		require.Equal(t, "first", settings.user)
		require.Contains(t, settings.identityFiles, "last")
	})
}

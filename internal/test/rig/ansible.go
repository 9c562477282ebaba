package rig

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// FakeAnsible makes ansible-inventory run a shell script. ansible-config prints a part of the
// defaults of ansible-core 2.14. The tests of internal/ansible use the real programs.
func FakeAnsible(t *testing.T, script string) {
	t.Helper()
	const settings = `[{"ssh": [{"name": "remote_user", "value": null}, {"name": "ssh_executable", "value": "ssh"},
		{"name": "ssh_args", "value": "-C -o ControlMaster=auto -o ControlPersist=60s"}]}]`
	dir := t.TempDir()
	scripts := map[string]string{"ansible-inventory": script, "ansible-config": "echo '" + settings + "'"}
	for name, text := range scripts {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+text+"\n"), 0o755))
	}
	path, _ := os.LookupEnv("PATH")
	t.Setenv("PATH", dir+":"+path)
}

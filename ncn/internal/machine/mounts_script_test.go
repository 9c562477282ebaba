package machine

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMountsScriptListsVolumesAndKeys(t *testing.T) {
	root := t.TempDir()
	files := map[string]string{
		"bin/findmnt": "case $* in *-T*) echo /dev/sda1 ;; *) echo / /dev/sda1 ;; esac",
		"bin/lsblk":   "echo '/dev/sda /dev/sda   '",
		"bin/findfs":  "exit 1",
		"bin/vgs":     "echo '  vg 1'",
		"bin/lvs":     "echo '  vg old u 8388608 public linear'; exit 5",
		"etc/crypttab": "swap A ROOT/head swap\nrandom B /dev/urandom\nasked C none\n\n" +
			"default D - luks,header=ROOT/head,discard\n" + `last E ROOT/key\0402`,
		"head": "", "key 2": "", "etc/cryptsetup-keys.d/default.key": "", "sys/fs/btrfs/u/devices/sda1": "",
	}
	for name, text := range files {
		name = filepath.Join(root, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o700))
		require.NoError(t, os.WriteFile(name, []byte("#!/bin/sh\n"+strings.ReplaceAll(text, "ROOT", root)), 0o700))
	}

	output := runScriptUnderRoot(t, root, "ncn.mounts", "")

	want := []string{
		"mounted / /dev/sda1",
		"fstab / /dev/sda1",
		"device /dev/sda /dev/sda   ",
		"group vg 1",
		"volume vg old u 8388608 public linear",
		"btrfs u/devices/sda1",
		"key D /dev/sda1 /etc/cryptsetup-keys.d/default.key",
		"key D /dev/sda1 /head",
		"key E /dev/sda1 /key 2",
		"",
	}
	require.Equal(t, want, strings.Split(strings.ReplaceAll(output, root, ""), "\n"))
}

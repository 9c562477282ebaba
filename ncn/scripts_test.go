package ncn

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The scripts are POSIX shell, as the shell of this machine reads it.
func TestScriptsParse(t *testing.T) {
	for name, script := range Scripts() {
		require.NotEmpty(t, script, name)
		out, err := exec.CommandContext(t.Context(), "/bin/sh", "-n", "-c", script).CombinedOutput()
		require.NoError(t, err, "%s: %s", name, out)
	}
}

// The disks that are erased are compared with those that were judged: both scripts list them in the same way.
func TestWipeListsDisksAsDisksScript(t *testing.T) {
	_, listing, ok := strings.Cut(Scripts()["ncn.disks"], "\nset -eu\n")
	require.True(t, ok)
	require.Contains(t, Scripts()["ncn.wipe-start"], "\n"+listing+"}\n")
}

// The output of real tools can be parsed: those of this machine, if it is a Linux with util-linux.
func TestDisksScriptOnThisMachine(t *testing.T) {
	if _, err := exec.LookPath("lsblk"); err != nil {
		t.Skip("this machine has no lsblk")
	}
	out, err := exec.CommandContext(t.Context(), "/bin/sh", "-c", Scripts()["ncn.disks"]).Output()
	require.NoError(t, err)
	devices, err := parseDisks(out)
	require.NoError(t, err, "%s", out)
	for _, d := range devices {
		require.NotEmpty(t, d.Name)
		require.NotEmpty(t, d.Type)
	}
}

func writeBeneath(t *testing.T, root string, files map[string]string) {
	t.Helper()
	for name, text := range files {
		require.NoError(t, os.MkdirAll(filepath.Dir(root+name), 0o700))
		require.NoError(t, os.WriteFile(root+name, []byte(text), 0o700))
	}
}

// runBeneath runs a script with another root directory, and returns its output.
func runBeneath(t *testing.T, root, script, stdin string) string {
	t.Helper()
	var beneath []string
	for _, dir := range []string{"/root/", "/etc/", "/sys/", "/proc/", "/run/", "/var/"} {
		beneath = append(beneath, dir, root+dir)
	}
	cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", strings.NewReplacer(beneath...).Replace(Scripts()[script]))
	cmd.Env = []string{"PATH=" + root + "/bin:/usr/bin:/bin"}
	cmd.Stdin = strings.NewReader(stdin)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return string(out)
}

// After a reboot, cloud-init's log still says that the boot before was finished.
func TestInspectScriptAfterReboot(t *testing.T) {
	const enabled, result = "/run/cloud-init/enabled", "/run/cloud-init/result.json"
	for _, tt := range []struct {
		name, log string
		made      []string
		want      string
	}{
		{"first boot", "running 'init'\n", []string{enabled}, "running"},
		{"first boot has finished", "running 'init'\nThe system is finally up, after 9 seconds\n", []string{enabled, result}, "finished"},
		{"second boot", "The system is finally up, after 9 seconds\nrunning 'init'\n", []string{enabled}, "running"},
		{"second boot without cloud-init", "The system is finally up, after 9 seconds\n", []string{"/run/cloud-init/disabled"}, "finished"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			root := t.TempDir()
			files := map[string]string{
				"/etc/cray/xname": "x", "/sys/class/dmi/id/product_uuid": "u", "/proc/sys/kernel/random/boot_id": "b", "/proc/cmdline": "c",
				"/var/log/cloud-init-output.log": tt.log,
			}
			for _, name := range tt.made {
				files[name] = ""
			}
			writeBeneath(t, root, files)
			require.NoError(t, os.Chtimes(root+"/etc/cray/xname", time.Time{}, time.Unix(7, 0)))
			require.Equal(t, "xname x\nuuid u\nboot b\ncmdline c\ninstalled 7.000000000\ncloud-init "+tt.want+"\n", runBeneath(t, root, "ncn.inspect", ""))
		})
	}
}

// Scripts that change a text file keep its last line, also when no newline ends it, as after an edit by hand.
func TestScriptsKeepLastLineWithoutNewline(t *testing.T) {
	for _, tt := range []struct{ script, dir, file, stdin, was, want string }{
		{"ncn.authorize", "/root/.ssh", "authorized_keys", "ssh-rsa CEPH ceph\n", "ssh-rsa ONE\nssh-rsa TWO", "ssh-rsa ONE\nssh-rsa TWO\nssh-rsa CEPH ceph\n"},
		{"ncn.authorize", "/root/.ssh", "authorized_keys", "ssh-rsa CEPH ceph\n", "ssh-rsa CEPH ceph", "ssh-rsa CEPH ceph"},
		{"ncn.authorize", "/root/.ssh", "authorized_keys", "ssh-rsa CEPH ceph\n", "ssh-rsa ONE\n", "ssh-rsa ONE\nssh-rsa CEPH ceph\n"},
		{"ncn.authorize", "/root/.ssh", "authorized_keys", "ssh-rsa CEPH ceph\n", "", "ssh-rsa CEPH ceph\n"},
		{
			"ncn.api-audiences", "/etc/kubernetes/manifests", "kube-apiserver.yaml", "",
			"    - --tls-private-key-file=/x\n  volumes: []", "    - --tls-private-key-file=/x\n    - --api-audiences=api,istio-ca\n  volumes: []\n",
		},
		{
			"ncn.etcd-restart", "/etc/systemd/system", "etcd.service", "x\nu\nb\nrun-1\n",
			"ExecStart=etcd --initial-cluster-state new\nWantedBy=multi-user.target", "ExecStart=etcd --initial-cluster-state existing\nWantedBy=multi-user.target\n",
		},
	} {
		t.Run(tt.script, func(t *testing.T) {
			root := t.TempDir()
			file := filepath.Join(root, tt.dir, tt.file)
			writeBeneath(t, root, map[string]string{
				tt.dir + "/" + tt.file: tt.was, "/etc/cray/xname": "x", "/sys/class/dmi/id/product_uuid": "u", "/proc/sys/kernel/random/boot_id": "b",
				"/bin/systemctl": "#!/bin/sh\n",
			})
			runBeneath(t, root, tt.script, tt.stdin)
			got, err := os.ReadFile(file)
			require.NoError(t, err)
			require.Equal(t, tt.want, string(got))
		})
	}
}

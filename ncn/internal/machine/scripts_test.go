package machine

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const identityFile = "/etc/site/identity"

func writeFilesUnderRoot(t *testing.T, root string, files map[string]string) {
	t.Helper()
	for name, text := range files {
		require.NoError(t, os.MkdirAll(filepath.Dir(root+name), 0o700))
		require.NoError(t, os.WriteFile(root+name, []byte(text), 0o700))
	}
}

// runScriptUnderRoot runs a script with another root directory, and returns its output.
func runScriptUnderRoot(t *testing.T, root, script, stdin string) string {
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

// The highest epoch wins, in numerical order, and a wipe with a lower one does not start.
func TestFenceScript(t *testing.T) {
	root := t.TempDir()
	for _, epoch := range []string{"9", "10", "2"} {
		runScriptUnderRoot(t, root, "ncn.wipe-fence", "run-1\n"+epoch+"\n")
	}

	require.Equal(t, "stale\n", runScriptUnderRoot(t, root, "ncn.wipe-start", "run-1\n9\n"))
}

const withoutSystemd = "#!/bin/sh\nexit 1\n"

func TestInspectScript(t *testing.T) {
	const (
		enabled = "/run/cloud-init/enabled"
		status  = "/run/cloud-init/status.json"
		result  = "/run/cloud-init/result.json"
	)
	const withoutBirthTime = "#!/bin/sh\n[ $2 = %.9W ] && echo 0.000000000 || exec /usr/bin/stat \"$@\"\n"
	type files = map[string]string
	finished, running := Identity{CloudInit: "finished"}, Identity{CloudInit: "running"}
	stopping := Identity{CloudInit: "finished", Stopping: true}

	tests := []struct {
		name  string
		files files
		want  Identity
	}{
		{"stock Linux", nil, finished},
		{"CSM", files{identityFile: "x", "/sys/class/dmi/id/product_uuid": "u", "/bin/stat": withoutBirthTime},
			Identity{XName: "x", UUID: "u", Installed: "7.000000000", CloudInit: "finished"}},
		{"cloud-init has not started", files{enabled: ""}, running},
		{
			"cloud-init has disabled itself and still runs",
			files{enabled: "", status: "", "/etc/cloud/cloud-init.disabled": ""}, running,
		},
		{"cloud-init has finished", files{enabled: "", status: "", result: ""}, finished},
		{"cloud-init is disabled", files{"/run/cloud-init/disabled": ""}, finished},
		{"later boot of CSM", files{status: "", "/etc/cloud/cloud-init.disabled": ""}, finished},
		{
			"log of an earlier boot", files{enabled: "", "/var/log/cloud-init-output.log": "The system is finally up"},
			running,
		},
		{"scheduled shutdown", files{"/run/systemd/shutdown/scheduled": ""}, stopping},
		{
			"shutdown", files{"/bin/systemctl": "#!/bin/sh\n[ $1 != is-system-running ] || echo stopping\nexit 1\n"},
			stopping,
		},
		{
			"shutdown in the list of units",
			files{"/bin/systemctl": "#!/bin/sh\n[ $1 = list-units ] && echo shutdown.target || echo stopping\n"},
			Identity{CloudInit: "finished", Stopping: true, LacksSlurmd: true},
		},
		{
			"neither Ceph nor Slurm", files{"/bin/systemctl": "#!/bin/sh\n[ $1 = list-units ]\n"},
			Identity{CloudInit: "finished", LacksSlurmd: true},
		},
		{"Slurm", files{"/bin/systemctl": "#!/bin/sh\necho slurmd.service loaded inactive dead start\n"}, finished},
		{
			"Ceph", files{"/bin/systemctl": "#!/bin/sh\necho ceph-osd@1.service loaded active running\n"},
			Identity{CloudInit: "finished", Ceph: "running", LacksSlurmd: true},
		},
		{
			"Ceph, and the list fails", files{"/bin/systemctl": "#!/bin/sh\n[ $1 = is-active ]\n"},
			Identity{CloudInit: "finished", Ceph: "running"},
		},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			root := t.TempDir()
			writeFilesUnderRoot(t, root, files{
				"/proc/sys/kernel/random/boot_id": "b", "/proc/cmdline": "c", "/bin/systemctl": withoutSystemd,
			})
			writeFilesUnderRoot(t, root, tt.files)
			for name := range tt.files {
				require.NoError(t, os.Chtimes(root+name, time.Time{}, time.Unix(7, 0)))
			}

			output := runScriptUnderRoot(t, root, "ncn.inspect", root+identityFile+"\n")
			got, cmdline, err := parseIdentity([]byte(output))

			require.NoError(t, err)
			require.Equal(t, "c", cmdline)
			tt.want.Boot = "b"
			require.Equal(t, tt.want, got)

			m := Machine{IdentityFile: identityFile}
			require.NoError(t, m.CheckXNameAndUUID(got))
			m.Node.XName = "x"
			if tt.want.XName == "x" {
				require.NoError(t, m.CheckXNameAndUUID(got))
			} else {
				require.Error(t, m.CheckXNameAndUUID(got), "a node with an xname must report it")
			}
		})
	}
}

// Scripts that change a text file keep its last line, even when no newline ends it, as after an
// edit by hand.
func TestScriptsKeepLastLineWithoutNewline(t *testing.T) {
	tests := []struct{ script, dir, file, stdin, was, want string }{
		{
			script: "ncn.authorize",
			dir:    "/root/.ssh",
			file:   "authorized_keys",
			stdin:  "ssh-rsa CEPH ceph\n",
			was:    "ssh-rsa ONE\nssh-rsa TWO",
			want:   "ssh-rsa ONE\nssh-rsa TWO\nssh-rsa CEPH ceph\n",
		},
		{
			script: "ncn.authorize",
			dir:    "/root/.ssh",
			file:   "authorized_keys",
			stdin:  "ssh-rsa CEPH ceph\n",
			was:    "ssh-rsa CEPH ceph",
			want:   "ssh-rsa CEPH ceph",
		},
		{
			script: "ncn.authorize",
			dir:    "/root/.ssh",
			file:   "authorized_keys",
			stdin:  "ssh-rsa CEPH ceph\n",
			was:    "ssh-rsa ONE\n",
			want:   "ssh-rsa ONE\nssh-rsa CEPH ceph\n",
		},
		{
			script: "ncn.authorize",
			dir:    "/root/.ssh",
			file:   "authorized_keys",
			stdin:  "ssh-rsa CEPH ceph\n",
			want:   "ssh-rsa CEPH ceph\n",
		},
		{
			script: "ncn.etcd-restart",
			dir:    "/etc/systemd/system",
			file:   "etcd.service",
			stdin:  "x\nu\nb\nrun-1\n$IDENTITY\n",
			was:    "ExecStart=etcd --initial-cluster-state new\nWantedBy=multi-user.target",
			want:   "ExecStart=etcd --initial-cluster-state existing\nWantedBy=multi-user.target\n",
		},
	}

	for _, tt := range tests {
		t.Run(tt.script, func(t *testing.T) {
			root := t.TempDir()
			file := filepath.Join(root, tt.dir, tt.file)
			writeFilesUnderRoot(t, root, map[string]string{
				tt.dir + "/" + tt.file: tt.was, identityFile: "x", "/sys/class/dmi/id/product_uuid": "u",
				"/proc/sys/kernel/random/boot_id": "b",
				"/bin/systemctl":                  "#!/bin/sh\n",
			})

			runScriptUnderRoot(t, root, tt.script, strings.ReplaceAll(tt.stdin, "$IDENTITY", root+identityFile))

			got, err := os.ReadFile(file)
			require.NoError(t, err)
			require.Equal(t, tt.want, string(got))
		})
	}
}

func FuzzParseIdentity(f *testing.F) {
	f.Add([]byte("xname x3000c0s7b0n0\nuuid u\nboot b\ncmdline a=b\ncloud-init finished\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		id, _, err := parseIdentity(text)
		if err == nil && id.Boot == "" {
			t.Fatalf("accepted %+v", id)
		}
	})
}

// A copied file counts as changed, even if it has kept an old modification time.
func TestChangedScript(t *testing.T) {
	root := t.TempDir()
	writeFilesUnderRoot(t, root, map[string]string{
		"/root/.ssh/copied": "", identityFile: "", "/etc/cloud/cloud-init.disabled": "",
	})
	require.NoError(t, os.Chtimes(root+"/root/.ssh/copied", time.Time{}, time.Unix(7, 0)))
	list := func(firstBootEnded time.Time) string {
		require.NoError(t, os.Chtimes(root+"/etc/cloud/cloud-init.disabled", time.Time{}, firstBootEnded))
		return runScriptUnderRoot(t, root, "ncn.changed-files",
			root+identityFile+"\n2\n"+root[1:]+"/root/.ssh\n"+root[1:]+"/absent\n")
	}

	changed := root + "/root/.ssh/copied\n" // tar's listing has quoted names
	require.Contains(t, list(time.Now().Add(-time.Hour)), changed)
	require.NotContains(t, list(time.Now().Add(time.Hour)), changed)
}

// Without its argument, as on a host with an unknown key, the script reports no xname.
func TestInspectNeedsNoIdentityFile(t *testing.T) {
	root := t.TempDir()
	writeFilesUnderRoot(t, root, map[string]string{
		"/proc/sys/kernel/random/boot_id": "b", "/proc/cmdline": "c", identityFile: "x",
		"/bin/systemctl": withoutSystemd,
	})

	for _, stdin := range []string{"", "\n"} {
		id, _, err := parseIdentity([]byte(runScriptUnderRoot(t, root, "ncn.inspect", stdin)))
		require.NoError(t, err)
		require.Equal(t, Identity{Boot: "b", CloudInit: "finished"}, id)
	}
}

func TestPingScript(t *testing.T) {
	root := t.TempDir()
	writeFilesUnderRoot(t, root, map[string]string{
		"/proc/sys/kernel/random/boot_id": "b\n", "/proc/sys/kernel/hostname": "h\n", identityFile: "x",
		"/sys/class/dmi/id/product_uuid": "u\n",
	})

	id, _, err := parseIdentity([]byte(runScriptUnderRoot(t, root, "ncn.ping", root+identityFile+"\n")))

	require.NoError(t, err)
	require.Equal(t, Identity{XName: "x", UUID: "u", Boot: "b", Hostname: "h"}, id)
}

func TestInspectReportsTheMarkOfTheFiles(t *testing.T) {
	root := t.TempDir()
	writeFilesUnderRoot(t, root, map[string]string{"/proc/sys/kernel/random/boot_id": "b", "/proc/cmdline": "c"})

	runScriptUnderRoot(t, root, "ncn.mark-files", "restored\na/prefix\nan/image\n")

	id, _, err := parseIdentity([]byte(runScriptUnderRoot(t, root, "ncn.inspect", root+identityFile+"\n")))
	require.NoError(t, err)
	require.Equal(t, Mark{Stage: "restored", Source: "a/prefix", Image: "an/image"}, id.Mark)
}

func TestRewrittenXNameIsTheSameInstallation(t *testing.T) {
	root := t.TempDir()
	files := map[string]string{identityFile: "x", "/proc/sys/kernel/random/boot_id": "b", "/proc/cmdline": ""}
	readInstalled := func(modified int64) string {
		writeFilesUnderRoot(t, root, files)
		require.NoError(t, os.Chtimes(root+identityFile, time.Time{}, time.Unix(modified, 0)))
		id, _, err := parseIdentity([]byte(runScriptUnderRoot(t, root, "ncn.inspect", root+identityFile+"\n")))
		require.NoError(t, err)
		return id.Installed
	}

	first := readInstalled(7)
	birth, err := exec.CommandContext(t.Context(), "stat", "-c", "%W", root+identityFile).Output()
	if err != nil || birth[0] < '1' || birth[0] > '9' {
		t.Skip("this file system has no birth times")
	}

	require.Equal(t, first, readInstalled(8))
}

func TestInspectScriptWithoutIdentityFile(t *testing.T) {
	const stamp = "/var/lib/lifecycle/installed"
	tests := []struct {
		name, root, sysroot, stamp string
		want                       string
		wantImage                  Image
	}{
		{name: "kubeadm system", root: "u1 /dev/sda1", want: "u1"},
		{
			name: "stamped system", root: "u1 /dev/sda1", stamp: "run-1\ndebian\n12\n",
			want: "u1/run-1", wantImage: Image{Path: "debian", Version: "12"},
		},
		{name: "ostree", root: "     composefs", sysroot: "u2 /dev/sda4", want: "u2"},
		{name: "live system on an overlay", root: "     LiveOS_rootfs"},
		{name: "live system on a snapshot", root: "u3 /dev/mapper/live-rw"},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			root := t.TempDir()
			files := map[string]string{
				"/proc/sys/kernel/random/boot_id": "b", "/proc/cmdline": "c", "/etc/machine-id": "m",
				"/bin/findmnt": "#!/bin/sh\ncase $3 in *sysroot) echo '" + tt.sysroot + "' ;; *) echo '" + tt.root +
					"' ;; esac\n",
			}
			if tt.stamp != "" {
				files[stamp] = tt.stamp
			}
			writeFilesUnderRoot(t, root, files)

			got, _, err := parseIdentity([]byte(runScriptUnderRoot(t, root, "ncn.inspect", "\n")))

			require.NoError(t, err)
			require.Equal(t, tt.want, got.Installed)
			require.Positive(t, got.InstalledAt().Unix())
			require.Equal(t, tt.wantImage, got.Booted.Image)
		})
	}
}

func TestAuthorizeScriptSetsSELinuxLabels(t *testing.T) {
	root := t.TempDir()
	writeFilesUnderRoot(t, root, map[string]string{"/bin/restorecon": "#!/bin/sh\nls -d \"$@\"\n"})
	for range 2 {
		require.Contains(t, runScriptUnderRoot(t, root, "ncn.authorize", "ssh-rsa KEY\n"), "/.ssh/authorized_keys")
	}
}

package netboot

import (
	"context"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn"
)

// plainDisks has data on sda, and the system on sdb. testdata/machine.sh describes the columns.
const plainDisks = `/dev/sda disk /dev/sda 64 - DATA 1
/dev/sda1 part /dev/sda 60
/dev/sdb disk /dev/sdb 2048 0x5000c5 SYSTEM
/dev/sdb1 part /dev/sdb 2000
/dev/sr0 rom /dev/sr0 0
/dev/zram0 disk /dev/zram0 99
`

// machine runs the real guard with the real curl against the real handler. Its PATH has only
// harmless programs, and testdata/machine.sh for all others.
type machine struct {
	*site
	root, url      string
	onAsking       func()       // runs when the installer waits for its admission
	requestsToDrop atomic.Int32 // number of further requests that the server drops
}

// withMachine calls test inside a run, when the armed node has booted the installer.
func withMachine(t *testing.T, devices string, test func(m *machine)) {
	withOrder(t, newOrder("r1"), devices, test)
}

// withOrder is withMachine for another order than the default one.
func withOrder(t *testing.T, o ncn.InstallOrder, devices string, test func(m *machine)) {
	m := &machine{site: newSite(t), root: t.TempDir()}
	server := httptest.NewServer(m)
	defer server.Close()
	m.url = server.URL

	m.writeFile("devices", devices)
	m.writeFile("guard.sh", guardScript)
	m.writeFile("proc/sys/kernel/random/uuid", "0e9bd6f0-7a3c-4a55-9a57-3d1c2f5d8e11\n")
	m.writeFile("sys/class/dmi/id/product_uuid", board+"\n")
	for _, name := range []string{"log", "failing", "bin/.keep", "target/etc/cloud/cloud.cfg"} {
		m.writeFile(name, "")
	}
	m.writeFile("target/etc/ssh/ssh_host_rsa_key.pub", "ssh-rsa AAAAOfTheImage\n")
	m.installTools()

	m.inRun(o, func(ctx context.Context) {
		require.NoError(t, m.Arm(ctx, o))
		ticket := strings.Fields(m.boot())[1]
		m.writeFile("proc/cmdline", "quiet * lifecycle.url="+server.URL+" lifecycle.ticket="+ticket+"\n")
		m.onAsking = func() {
			if m.readFile("log") != "" {
				t.Errorf("the guard has acted before its admission:\n%s", m.readFile("log"))
			}
			if err := m.Admit(ctx, o); err != nil {
				t.Error(err)
			}
		}
		test(m)
	})
}

// installTools links the harmless programs into the machine's PATH, and the stub for all others.
func (m *machine) installTools() {
	for _, name := range strings.Fields("sh cat sed grep tr mkdir chmod rm curl od dd head tail") {
		path, err := exec.LookPath(name)
		if err != nil {
			m.t.Skip("the guard is NOT checked:", err)
		}
		require.NoError(m.t, os.Symlink(path, filepath.Join(m.root, "bin", name)))
	}

	stub, err := os.ReadFile("testdata/machine.sh")
	require.NoError(m.t, err)
	m.writeFile("machine.sh", string(stub))
	const stubbed = "lsblk blockdev wipefs mdadm dmsetup swapoff udevadm reboot sleep sync ssh-keygen"
	for _, name := range strings.Fields(stubbed) {
		require.NoError(m.t, os.Symlink("../machine.sh", filepath.Join(m.root, "bin", name)))
	}
}

func (m *machine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if m.requestsToDrop.Add(-1) >= 0 {
		w.Header().Set("Content-Length", "100") // a killed server's response: 200, and cut off
		_, _ = w.Write([]byte("erase /dev/sda\n"))
		return
	}

	if status, _ := m.Status(r.Context(), newOrder("r1").Node); status.Stage == ncn.InstallAsking {
		m.onAsking()
	}
	r.RemoteAddr = nodeAddr + ":1234"
	m.Handler().ServeHTTP(w, r)
}

func (m *machine) writeFile(name, text string) {
	path := filepath.Join(m.root, name)
	require.NoError(m.t, os.MkdirAll(filepath.Dir(path), 0o700))
	require.NoError(m.t, os.WriteFile(path, []byte(text), 0o700))
}

func (m *machine) readFile(name string) string {
	data, _ := os.ReadFile(filepath.Join(m.root, name))
	return string(data)
}

// runGuard runs the script, and returns its output and the commands that have touched the machine.
func (m *machine) runGuard(args ...string) (output string, log []string, err error) {
	return m.run(filepath.Join(m.root, "bin/sh"), append([]string{"guard.sh"}, args...)...)
}

func (m *machine) run(shell string, args ...string) (output string, log []string, err error) {
	m.writeFile("log", "")
	ctx, cancel := context.WithTimeout(m.t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, shell, args...)
	cmd.Dir, cmd.Stderr = m.root, m.t.Output()
	cmd.Env = []string{"PATH=" + filepath.Join(m.root, "bin"), "LIFECYCLE_GUARD_TOP=" + m.root}

	data, err := cmd.Output()
	return string(data), strings.FieldsFunc(m.readFile("log"), func(r rune) bool { return r == '\n' }), err
}

// wantBegin runs "guard.sh begin", which must select /dev/sdb and run exactly these commands.
func (m *machine) wantBegin(want ...string) {
	m.t.Helper()
	output, log, err := m.runGuard("begin")
	require.NoError(m.t, err)
	require.Equal(m.t, "/dev/sdb\n", output)
	require.Equal(m.t, strings.Join(want, "\n"), strings.Join(log, "\n"))
}

func (m *machine) wantPlainDisksErased() {
	m.t.Helper()
	m.wantBegin("blockdev --setro /dev/sda1", "blockdev --setro /dev/sda", "wipefs -a /dev/sdb1", "wipefs -a /dev/sdb")
}

// The last lines of the log of a guard that does not return.
const rebooted, halted = "reboot -f", "halted"

// wantEnd runs the guard, which must end as rebooted or halted without writing to a disk.
func (m *machine) wantEnd(end string, args ...string) {
	m.t.Helper()
	output, log, err := m.runGuard(args...)
	log = slices.DeleteFunc(log, func(line string) bool { return strings.HasPrefix(line, "blockdev --setro") })
	require.Error(m.t, err)
	require.Empty(m.t, output)
	require.Equal(m.t, []string{end}, log)
}

func TestGuardInstallsWhileTheServerComesAndGoes(t *testing.T) {
	withMachine(t, plainDisks, func(m *machine) {
		m.requestsToDrop.Store(2)
		m.wantPlainDisksErased()
		m.wantBegin() // FAI may run a hook twice

		m.requestsToDrop.Store(2)
		_, log, err := m.runGuard("done", m.root+"/target")
		require.NoError(t, err)
		require.Equal(t, "sync ", log[len(log)-1])
		keys := m.wantStage(ncn.InstallDone).HostKeys
		require.Equal(t, []string{"ssh-ed25519 AAAAed25519", "ssh-ecdsa AAAAecdsa"}, keys)

		require.Equal(t, "r1\ndebian\n12\n", m.readFile("target"+ncn.StampFile))
		require.Equal(t, "\n"+loginKey+"\n", m.readFile("target/root/.ssh/authorized_keys"))
		require.Equal(t, "ssh_deletekeys: false\n", m.readFile("target/etc/cloud/cloud.cfg.d/99-lifecycle.cfg"))
		require.Empty(t, m.readFile("target/etc/ssh/ssh_host_rsa_key.pub"), "the image's host key is removed")

		stamp, err := os.Stat(m.root + "/target" + ncn.StampFile)
		require.NoError(t, err)
		key, err := os.Stat(m.root + "/target/etc/ssh/ssh_host_ecdsa_key")
		require.NoError(t, err)
		require.False(t, key.ModTime().After(stamp.ModTime()), "the host key is newer than the stamp")

		_, log, err = m.runGuard("done", m.root+"/target")
		require.NoError(t, err)
		require.Empty(t, log, "a second call changes nothing")
	})
}

func TestGuardClearsArraysOnlyOnPlannedDisks(t *testing.T) {
	const stacked = `/dev/sda disk /dev/sda 64 - DATA 1
/dev/sda1 part /dev/sda 30
/dev/md126 raid1 /dev/sda 29
/dev/mapper/data-lv lvm /dev/sda 20
/dev/sdb disk /dev/sdb 2048 0x5000c5 SYSTEM
/dev/sdb1 part /dev/sdb 30
/dev/md126 raid1 /dev/sdb 29
/dev/sdb2 part /dev/sdb 2000
/dev/md127 raid1 /dev/sdb 1999
/dev/mapper/old-root lvm /dev/sdb 1900
`
	withMachine(t, stacked, func(m *machine) {
		m.wantBegin("blockdev --setro /dev/mapper/data-lv", "blockdev --setro /dev/sda1", "blockdev --setro /dev/sda",
			"wipefs -a /dev/mapper/old-root", "dmsetup remove --retry /dev/mapper/old-root",
			"wipefs -a /dev/md127", "mdadm --stop /dev/md127",
			"mdadm --stop /dev/md126", // also on the kept disk, and so not wiped
			"wipefs -a /dev/sdb2", "wipefs -a /dev/sdb1", "wipefs -a /dev/sdb")
	})
}

func TestGuardShowsNoReadOnlyOrEmptyDevices(t *testing.T) {
	const twins = `/dev/mmcblk0boot0 disk /dev/mmcblk0boot0 4 - DATA 1
/dev/sdc disk /dev/sdc 0 - DATA 1
`
	withMachine(t, plainDisks+twins, func(m *machine) {
		m.writeFile("read-only", "/dev/mmcblk0boot0\n")

		output, _, err := m.runGuard("begin")

		require.NoError(t, err)
		require.Equal(t, "/dev/sdb\n", output)
	})
}

// A refused node boots its old system. An admitted node has left the cluster, and must not.
func TestGuardStopsWithoutWriting(t *testing.T) {
	tests := map[string]struct {
		prepare func(m *machine)
		want    ncn.InstallStage
	}{
		"missing disk": {
			prepare: func(m *machine) { m.writeFile("devices", strings.Replace(plainDisks, "0x5000c5", "0x6", 1)) },
			want:    ncn.InstallRefused,
		},
		"other board": {
			prepare: func(m *machine) { m.writeFile("sys/class/dmi/id/product_uuid", "x\n") },
			want:    ncn.InstallRefused,
		},
		"no ticket": {prepare: func(m *machine) { m.writeFile("proc/cmdline", "quiet\n") }, want: ncn.InstallArmed},
		"disarmed while it waits": {
			prepare: func(m *machine) {
				m.onAsking = func() { _ = m.Disarm(context.Background(), newOrder("r1").Node) }
			},
			want: ncn.InstallRefused,
		},
		"disks renamed while it waits": {
			prepare: func(m *machine) {
				admit := m.onAsking
				m.onAsking = func() {
					m.writeFile("devices", strings.NewReplacer("sda", "sdb", "sdb", "sda").Replace(plainDisks))
					admit()
				}
			},
			want: ncn.InstallFailed,
		},
		"kept disk stays writable": {
			prepare: func(m *machine) { m.writeFile("failing", "blockdev /dev/sda") },
			want:    ncn.InstallFailed,
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			withMachine(t, plainDisks, func(m *machine) {
				tt.prepare(m)

				if tt.want == ncn.InstallFailed {
					m.wantEnd(halted, "begin")
				} else {
					m.wantEnd(rebooted, "begin")
				}
				m.wantStage(tt.want)
			})
		})
	}
}

func TestGuardDoesNotReturnFromABusyDisk(t *testing.T) {
	withMachine(t, plainDisks, func(m *machine) {
		m.writeFile("failing", "wipefs /dev/sdb")

		output, log, err := m.runGuard("begin")

		require.Error(t, err)
		require.Empty(t, output)
		require.Contains(t, log, halted)
		m.wantStage(ncn.InstallFailed)
	})
}

func TestGuardFetchesUntilItIsRefused(t *testing.T) {
	withMachine(t, plainDisks, func(m *machine) {
		url := m.url + "/kickstart/debian-12.linux"
		m.requestsToDrop.Store(1)

		_, _, err := m.runGuard("fetch", url, "copy")
		require.NoError(t, err)
		require.Equal(t, "\x00binary", m.readFile("copy"))

		require.NoError(t, m.Disarm(t.Context(), newOrder("r1").Node))
		m.wantEnd(rebooted, "fetch", url, "copy")
	})
}

// runFAIHook runs the hook that precedes FAI's partitioning, and then a script.
func (m *machine) runFAIHook(script string) (output string, log []string, err error) {
	bash, err := exec.LookPath("bash")
	if err != nil {
		m.t.Skip("FAI's hook is NOT checked:", err)
	}

	members, err := splitMembers(m.render("debian.fai"))
	require.NoError(m.t, err)
	for _, f := range members {
		m.writeFile(f.name, strings.Replace(f.text, "/bin/bash", bash, 1))
	}
	m.writeFile("var/.keep", "")

	return m.run(bash, "-c", "export FAI=. LOGDIR=.; skiptask() { :; }; . hooks/partition.DEFAULT.sh\n"+script)
}

// render returns a template as the node gets it, with paths below the machine's directory.
func (m *machine) render(name string) string {
	paths := strings.NewReplacer("/var/tmp/", "var/", "/tmp/", "./", "/sys/", "sys/", baseURL, m.url)
	return paths.Replace(m.wantStatus(http.StatusOK, "/kickstart/"+name, ""))
}

func TestFAIHookErasesNothingWithoutGRUBForBIOS(t *testing.T) {
	withMachine(t, plainDisks, func(m *machine) {
		m.writeFile("bin/tar", "#!/bin/sh\necho ./usr/lib/grub/x86_64-efi/modinfo.sh\n")

		_, _, _ = m.runFAIHook("")

		m.wantStage(ncn.InstallRefused)
	})
}

// FAI's ftar takes the first of base.tgz, base.tar, base.tar.gz, ..., base.tar.xz and base.tar.zst.
// fai-make-nfsroot leaves a base.tar.xz.
func TestFAIHookLeavesOnlyTheImagesBaseFile(t *testing.T) {
	withMachine(t, plainDisks, func(m *machine) {
		m.writeFile("var/base.tar.xz", "stock")
		m.writeFile("bin/tar", "#!/bin/sh\necho ./usr/lib/grub/i386-pc/modinfo.sh\n")
		m.writeFile("var/base.tgz", "stock")

		output, _, err := m.runFAIHook("echo $disklist var/*")

		require.NoError(t, err)
		require.Equal(t, "sdb var/base.tar.zst\n", output)
	})
}

func TestGuardReportsFailures(t *testing.T) {
	tests := map[string]struct {
		args    []string
		wantErr bool
	}{
		"the installer reports a failure": {args: []string{"failed", "two\nticket lines"}},
		"the new system is not mounted":   {args: []string{"done", "unmounted"}, wantErr: true},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			withMachine(t, plainDisks, func(m *machine) {
				_, log, err := m.runGuard("done", "target")
				require.Error(t, err, "done is rejected before begin")
				require.Empty(t, log)
				m.wantPlainDisksErased()

				_, _, err = m.runGuard(tt.args...)

				require.Equal(t, tt.wantErr, err != nil, "error: %v", err)
				m.wantStage(ncn.InstallFailed)
			})
		})
	}
}

// wantDeclined runs a command that must end the order with the reason, before any admission.
func (m *machine) wantDeclined(reason string, args ...string) {
	m.t.Helper()
	m.wantEnd(rebooted, args...)
	require.Contains(m.t, m.wantStage(ncn.InstallRefused).Reason, reason)
	m.wantDiskBoot()
}

func TestGuardChecksItsToolsBeforeItAsks(t *testing.T) {
	const stack = "/dev/md0 raid1 /dev/sdb 1999\n/dev/mapper/swap lvm /dev/sdb 9\n"
	const tools = "sed grep tr rm sleep sync lsblk blockdev wipefs ssh-keygen od dd mdadm dmsetup swapoff"
	for _, tool := range strings.Fields(tools) {
		t.Run(tool, func(t *testing.T) {
			withMachine(t, plainDisks+stack, func(m *machine) {
				m.writeFile("mounts", "/dev/mapper/swap [SWAP]\n")
				m.writeFile(efiVariable("BootOrder"), encodeBootOrder([]uint16{networkEntry}))
				require.NoError(t, os.Remove(filepath.Join(m.root, "bin", tool)))

				m.wantDeclined(" "+tool, "begin")
			})
		})
	}
}

func TestGuardReportsAMissingCurlWithWget(t *testing.T) {
	wget, err := exec.LookPath("wget")
	if err != nil {
		t.Skip("the report is NOT checked:", err)
	}
	withMachine(t, plainDisks, func(m *machine) {
		require.NoError(t, os.Remove(m.root+"/bin/curl"))
		require.NoError(t, os.Symlink(wget, m.root+"/bin/wget"))

		m.wantDeclined("curl", "fetch", m.url+"/kickstart/debian-12.linux", "copy")
	})
}

func TestGuardChecksTheMachineBeforeItAsks(t *testing.T) {
	tests := map[string]struct{ file, text string }{
		"efivarfs":   {"sys/firmware/efi/systab", ""},
		"boot order": {efiVariable("BootOrder"), ""},
		"/run/media": {"mounts", "/dev/sdb1 /run/media\n"},
	}

	for reason, tt := range tests {
		t.Run(reason, func(t *testing.T) {
			withMachine(t, plainDisks, func(m *machine) {
				m.writeFile(tt.file, tt.text)

				m.wantDeclined(reason, "begin")
			})
		})
	}

	t.Run("a template reports a failure", func(t *testing.T) {
		withMachine(t, plainDisks, func(m *machine) {
			m.wantDeclined("two ticket lines", "failed", "two\nticket lines")
		})
	})
}

func TestGuardNeedsNoToolsForKeptDisksOrOtherFirmware(t *testing.T) {
	withMachine(t, plainDisks+"/dev/md0 raid1 /dev/sda 59\n/dev/mapper/data lvm /dev/sda 9\n", func(m *machine) {
		m.writeFile("mounts", "/dev/mapper/data /mnt\n")
		for _, tool := range strings.Fields("od dd mdadm dmsetup swapoff udevadm") {
			require.NoError(t, os.Remove(filepath.Join(m.root, "bin", tool)))
		}

		for _, args := range [][]string{{"begin"}, {"done", "target"}} {
			_, _, err := m.runGuard(args...)
			require.NoError(t, err)
		}

		m.wantStage(ncn.InstallDone)
	})
}

func TestGuardKeepsOnlyCertificatesOfItsOwnKeys(t *testing.T) {
	const certificate = "target/etc/ssh/ssh_host_ed25519_key-cert.pub"

	t.Run("new key is not signed", func(t *testing.T) {
		withMachine(t, plainDisks, func(m *machine) {
			m.wantPlainDisksErased()
			m.writeFile(certificate, "of the image's key")

			_, log, err := m.runGuard("done", "target")

			require.NoError(t, err)
			require.Empty(t, m.readFile(certificate))
			require.Regexp(t, "^ssh-keygen", log[0])
		})
	})

	t.Run("new key is signed", func(t *testing.T) {
		withMachine(t, plainDisks, func(m *machine) {
			m.wantPlainDisksErased()
			m.writeFile(certificate, "of the image's key")
			_, _, err := m.runGuard("keys", "target")
			require.NoError(t, err)
			m.writeFile(certificate, "of the new key")

			_, log, err := m.runGuard("done", "target")

			require.NoError(t, err)
			require.Equal(t, "of the new key", m.readFile(certificate))
			require.NotRegexp(t, "^ssh-keygen", log[0], "keys are generated only once")
		})
	})
}

func TestGuardSetsSELinuxLabels(t *testing.T) {
	withMachine(t, plainDisks, func(m *machine) {
		m.wantPlainDisksErased()
		m.writeFile("target/usr/sbin/restorecon", "")
		require.NoError(t, os.Symlink("../machine.sh", filepath.Join(m.root, "bin/chroot")))

		_, log, err := m.runGuard("done", "target")

		require.NoError(t, err)
		require.Regexp(t, `restorecon.*/root/\.ssh`, strings.Join(log, "\n"))
	})
}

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

	"github.com/ncnkit/lifecycle/ncn"
)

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
	top, url string
	onAsking func()       // runs when the installer waits for its admission
	outages  atomic.Int32 // number of further requests that the server drops
}

// withMachine calls test inside a run, when the armed node has booted the installer.
func withMachine(t *testing.T, devices string, test func(m *machine)) {
	withOrder(t, newOrder("r1"), devices, test)
}

func withOrder(t *testing.T, o ncn.InstallOrder, devices string, test func(m *machine)) {
	m := &machine{site: newSite(t), top: t.TempDir()}
	server := httptest.NewServer(m)
	defer server.Close()
	m.url = server.URL
	m.put("devices", devices)
	m.put("guard.sh", guardScript)
	m.put("proc/sys/kernel/random/uuid", "0e9bd6f0-7a3c-4a55-9a57-3d1c2f5d8e11\n")
	m.put("sys/class/dmi/id/product_uuid", board+"\n")
	for _, name := range []string{"log", "failing", "bin/.keep", "target/etc/cloud/cloud.cfg"} {
		m.put(name, "")
	}
	m.put("target/etc/ssh/ssh_host_rsa_key.pub", "ssh-rsa AAAAOfTheImage\n")
	for _, name := range strings.Fields("sh cat sed grep tr mkdir chmod rm curl od dd head tail") {
		path, err := exec.LookPath(name)
		if err != nil {
			t.Skip("the guard is NOT checked:", err)
		}
		must(t, os.Symlink(path, filepath.Join(m.top, "bin", name)))
	}
	stub, err := os.ReadFile("testdata/machine.sh")
	must(t, err)
	m.put("machine.sh", string(stub))
	const stubbed = "lsblk blockdev wipefs mdadm dmsetup swapoff udevadm reboot sleep sync ssh-keygen"
	for _, name := range strings.Fields(stubbed) {
		must(t, os.Symlink("../machine.sh", filepath.Join(m.top, "bin", name)))
	}
	m.inRun(o, func(ctx context.Context) {
		must(t, m.Arm(ctx, o))
		m.put("proc/cmdline", "quiet * lifecycle.url="+server.URL+" lifecycle.ticket="+strings.Fields(m.boot())[1]+"\n")
		m.onAsking = func() {
			if m.get("log") != "" {
				t.Errorf("the guard has acted before its admission:\n%s", m.get("log"))
			}
			if err := m.Admit(ctx, o); err != nil {
				t.Error(err)
			}
		}
		test(m)
	})
}

func (m *machine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if m.outages.Add(-1) >= 0 {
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

func (m *machine) put(name, text string) {
	path := filepath.Join(m.top, name)
	must(m.t, os.MkdirAll(filepath.Dir(path), 0o700))
	must(m.t, os.WriteFile(path, []byte(text), 0o700))
}

func (m *machine) get(name string) string {
	data, _ := os.ReadFile(filepath.Join(m.top, name))
	return string(data)
}

// guard runs the script, and returns its output and the commands that have touched the machine.
func (m *machine) guard(args ...string) (output string, log []string, err error) {
	return m.run(filepath.Join(m.top, "bin/sh"), append([]string{"guard.sh"}, args...)...)
}

func (m *machine) run(shell string, args ...string) (output string, log []string, err error) {
	m.put("log", "")
	ctx, cancel := context.WithTimeout(m.t.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, shell, args...)
	cmd.Dir, cmd.Stderr = m.top, m.t.Output()
	cmd.Env = []string{"PATH=" + filepath.Join(m.top, "bin"), "LIFECYCLE_GUARD_TOP=" + m.top}
	data, err := cmd.Output()
	return string(data), strings.FieldsFunc(m.get("log"), func(r rune) bool { return r == '\n' }), err
}

func (m *machine) wantBegin(want ...string) {
	m.t.Helper()
	output, log, err := m.guard("begin")
	if err != nil || output != "/dev/sdb\n" || !slices.Equal(log, want) {
		m.t.Fatalf("got %q, %v and the commands\n%q, want /dev/sdb and\n%q", output, err, log, want)
	}
}

func (m *machine) beginPlainly() {
	m.t.Helper()
	m.wantBegin("blockdev --setro /dev/sda1", "blockdev --setro /dev/sda", "wipefs -a /dev/sdb1", "wipefs -a /dev/sdb")
}

// The last lines of the log of a guard that does not return.
const rebooted, halted = "reboot -f", "halted"

// wantEnd runs a command that must end in this way without having written.
func (m *machine) wantEnd(end string, args ...string) {
	m.t.Helper()
	output, log, err := m.guard(args...)
	log = slices.DeleteFunc(log, func(line string) bool { return strings.HasPrefix(line, "blockdev --setro") })
	if err == nil || output != "" || !slices.Equal(log, []string{end}) {
		m.t.Fatalf("got %q, %v and the commands %q, want only %q", output, err, log, end)
	}
}

func TestGuardInstallsWhileTheServerComesAndGoes(t *testing.T) {
	withMachine(t, plainDisks, func(m *machine) {
		m.outages.Store(2)
		m.beginPlainly()
		m.wantBegin() // FAI may run a hook twice

		m.outages.Store(2)
		_, log, err := m.guard("done", m.top+"/target")
		must(t, err)
		if keys := m.wantStage(ncn.InstallDone).HostKeys; log[len(log)-1] != "sync " ||
			!slices.Equal(keys, []string{"ssh-ed25519 AAAAed25519", "ssh-ecdsa AAAAecdsa"}) {
			t.Errorf("got the host keys %q after the commands %q", keys, log)
		}
		for name, want := range map[string]string{
			ncn.StampFile: "r1\ndebian\n12\n", "/root/.ssh/authorized_keys": "\n" + loginKey + "\n",
			"/etc/cloud/cloud.cfg.d/99-lifecycle.cfg": "ssh_deletekeys: false\n", "/etc/ssh/ssh_host_rsa_key.pub": "",
		} {
			if got := m.get("target" + name); got != want {
				t.Errorf("%s is %q, want %q", name, got, want)
			}
		}
		stamp, err := os.Stat(m.top + "/target" + ncn.StampFile)
		must(t, err)
		key, err := os.Stat(m.top + "/target/etc/ssh/ssh_host_ecdsa_key")
		must(t, err)
		if key.ModTime().After(stamp.ModTime()) {
			t.Error("the host key is newer than the stamp")
		}
		if _, log, err = m.guard("done", m.top+"/target"); err != nil || len(log) > 0 {
			t.Errorf("a second done returns %v after the commands %q", err, log)
		}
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
		m.put("read-only", "/dev/mmcblk0boot0\n")
		if output, log, err := m.guard("begin"); err != nil || output != "/dev/sdb\n" {
			t.Errorf("got %q, %v and the commands %q", output, err, log)
		}
	})
}

// A refused node boots its old system. An admitted node has left the cluster, and must not.
func TestGuardStopsWithoutWriting(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(m *machine)
		want    ncn.InstallStage
	}{
		"missing disk": {
			func(m *machine) { m.put("devices", strings.Replace(plainDisks, "0x5000c5", "0x6", 1)) },
			ncn.InstallRefused,
		},
		"other board": {func(m *machine) { m.put("sys/class/dmi/id/product_uuid", "x\n") }, ncn.InstallRefused},
		"no ticket":   {func(m *machine) { m.put("proc/cmdline", "quiet\n") }, ncn.InstallArmed},
		"disarmed while it waits": {func(m *machine) {
			m.onAsking = func() { _ = m.Disarm(context.Background(), newOrder("r1").Node) }
		}, ncn.InstallRefused},
		"disks renamed while it waits": {func(m *machine) {
			admit := m.onAsking
			m.onAsking = func() {
				m.put("devices", strings.NewReplacer("sda", "sdb", "sdb", "sda").Replace(plainDisks))
				admit()
			}
		}, ncn.InstallFailed},
		"kept disk stays writable": {func(m *machine) { m.put("failing", "blockdev /dev/sda") }, ncn.InstallFailed},
	} {
		t.Run(name, func(t *testing.T) {
			withMachine(t, plainDisks, func(m *machine) {
				c.prepare(m)
				if c.want == ncn.InstallFailed {
					m.wantEnd(halted, "begin")
				} else {
					m.wantEnd(rebooted, "begin")
				}
				m.wantStage(c.want)
			})
		})
	}
}

func TestGuardDoesNotReturnFromABusyDisk(t *testing.T) {
	withMachine(t, plainDisks, func(m *machine) {
		m.put("failing", "wipefs /dev/sdb")
		if output, log, err := m.guard("begin"); err == nil || output != "" || !slices.Contains(log, halted) {
			t.Errorf("got %q, %v and the commands %q", output, err, log)
		}
		m.wantStage(ncn.InstallFailed)
	})
}

func TestGuardFetchesUntilItIsRefused(t *testing.T) {
	withMachine(t, plainDisks, func(m *machine) {
		url := m.url + "/kickstart/debian-12.linux"
		m.outages.Store(1)
		if _, _, err := m.guard("fetch", url, "copy"); err != nil || m.get("copy") != "\x00binary" {
			t.Errorf("got %q, %v", m.get("copy"), err)
		}
		must(t, m.Disarm(t.Context(), newOrder("r1").Node))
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
	must(m.t, err)
	for _, f := range members {
		m.put(f.name, strings.Replace(f.text, "/bin/bash", bash, 1))
	}
	m.put("var/.keep", "")
	return m.run(bash, "-c", "export FAI=. LOGDIR=.; skiptask() { :; }; . hooks/partition.DEFAULT.sh\n"+script)
}

// render returns a template as the node gets it, with paths below the machine's directory.
func (m *machine) render(name string) string {
	paths := strings.NewReplacer("/var/tmp/", "var/", "/tmp/", "./", "/sys/", "sys/", baseURL, m.url)
	return paths.Replace(m.wantStatus(http.StatusOK, "/kickstart/"+name, ""))
}

func TestFAIHookErasesNothingWithoutGRUBForBIOS(t *testing.T) {
	withMachine(t, plainDisks, func(m *machine) {
		m.put("bin/tar", "#!/bin/sh\necho ./usr/lib/grub/x86_64-efi/modinfo.sh\n")
		_, _, _ = m.runFAIHook("")
		m.wantStage(ncn.InstallRefused)
	})
}

// FAI's ftar takes the first of base.tgz, base.tar, base.tar.gz, ..., base.tar.xz and base.tar.zst.
// fai-make-nfsroot leaves a base.tar.xz.
func TestFAIHookLeavesOnlyTheImagesBaseFile(t *testing.T) {
	withMachine(t, plainDisks, func(m *machine) {
		m.put("var/base.tar.xz", "stock")
		m.put("bin/tar", "#!/bin/sh\necho ./usr/lib/grub/i386-pc/modinfo.sh\n")
		m.put("var/base.tgz", "stock")

		output, _, err := m.runFAIHook("echo $disklist var/*")
		if err != nil || output != "sdb var/base.tar.zst\n" {
			t.Errorf("got %q, %v", output, err)
		}
	})
}

func TestGuardReportsFailures(t *testing.T) {
	for _, args := range [][]string{{"failed", "two\nticket lines"}, {"done", "unmounted"}} {
		withMachine(t, plainDisks, func(m *machine) {
			if _, log, err := m.guard("done", "target"); err == nil || len(log) > 0 {
				t.Errorf("done before begin returns %v after the commands %q", err, log)
			}
			m.beginPlainly()
			if _, _, err := m.guard(args...); (err == nil) != (args[0] == "failed") {
				t.Errorf("%s returns %v", args[0], err)
			}
			m.wantStage(ncn.InstallFailed)
		})
	}
}

// wantDeclined runs a command that must end the order with the reason, before any admission.
func (m *machine) wantDeclined(reason string, args ...string) {
	m.t.Helper()
	m.wantEnd(rebooted, args...)
	if got := m.wantStage(ncn.InstallRefused).Reason; !strings.Contains(got, reason) {
		m.t.Errorf("got the reason %q, want %q in it", got, reason)
	}
	m.wantDiskBoot()
}

func TestGuardChecksItsToolsBeforeItAsks(t *testing.T) {
	const stack = "/dev/md0 raid1 /dev/sdb 1999\n/dev/mapper/swap lvm /dev/sdb 9\n"
	const tools = "sed grep tr rm sleep sync lsblk blockdev wipefs ssh-keygen od dd mdadm dmsetup swapoff"
	for _, tool := range strings.Fields(tools) {
		t.Run(tool, func(t *testing.T) {
			withMachine(t, plainDisks+stack, func(m *machine) {
				m.put("mounts", "/dev/mapper/swap [SWAP]\n")
				m.put(efiVariable("BootOrder"), encodeBootOrder([]uint16{networkEntry}))
				must(t, os.Remove(filepath.Join(m.top, "bin", tool)))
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
		must(t, os.Remove(m.top+"/bin/curl"))
		must(t, os.Symlink(wget, m.top+"/bin/wget"))
		m.wantDeclined("curl", "fetch", m.url+"/kickstart/debian-12.linux", "copy")
	})
}

func TestGuardChecksTheMachineBeforeItAsks(t *testing.T) {
	for reason, c := range map[string]struct{ file, text string }{
		"efivarfs":   {"sys/firmware/efi/systab", ""},
		"boot order": {efiVariable("BootOrder"), ""},
		"/run/media": {"mounts", "/dev/sdb1 /run/media\n"},
	} {
		withMachine(t, plainDisks, func(m *machine) {
			m.put(c.file, c.text)
			m.wantDeclined(reason, "begin")
		})
	}
	withMachine(t, plainDisks, func(m *machine) { m.wantDeclined("two ticket lines", "failed", "two\nticket lines") })
}

func TestGuardNeedsNoToolsForKeptDisksOrOtherFirmware(t *testing.T) {
	withMachine(t, plainDisks+"/dev/md0 raid1 /dev/sda 59\n/dev/mapper/data lvm /dev/sda 9\n", func(m *machine) {
		m.put("mounts", "/dev/mapper/data /mnt\n")
		for _, tool := range strings.Fields("od dd mdadm dmsetup swapoff udevadm") {
			must(t, os.Remove(filepath.Join(m.top, "bin", tool)))
		}
		for _, args := range [][]string{{"begin"}, {"done", "target"}} {
			_, _, err := m.guard(args...)
			must(t, err)
		}
		m.wantStage(ncn.InstallDone)
	})
}

func TestGuardKeepsOnlyCertificatesOfItsOwnKeys(t *testing.T) {
	const certificate = "target/etc/ssh/ssh_host_ed25519_key-cert.pub"
	for _, want := range []string{"", "of the new key"} {
		withMachine(t, plainDisks, func(m *machine) {
			m.beginPlainly()
			m.put(certificate, "of the image's key")
			if want != "" {
				_, _, err := m.guard("keys", "target")
				must(t, err)
				m.put(certificate, want)
			}
			_, log, err := m.guard("done", "target")
			must(t, err)
			if got := m.get(certificate); got != want || strings.HasPrefix(log[0], "ssh-keygen") != (want == "") {
				t.Errorf("got the certificate %q after the commands %q, want %q", got, log, want)
			}
		})
	}
}

func TestGuardSetsSELinuxLabels(t *testing.T) {
	withMachine(t, plainDisks, func(m *machine) {
		m.beginPlainly()
		m.put("target/usr/sbin/restorecon", "")
		must(t, os.Symlink("../machine.sh", filepath.Join(m.top, "bin/chroot")))
		_, log, err := m.guard("done", "target")
		must(t, err)
		if !slices.ContainsFunc(log, func(line string) bool {
			return strings.Contains(line, "restorecon") && strings.Contains(line, "/root/.ssh")
		}) {
			t.Errorf("got the commands %q, want restorecon in the new system", log)
		}
	})
}

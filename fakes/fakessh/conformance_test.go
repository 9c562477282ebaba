package fakessh_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/ncn"
)

// commandResult is what a caller sees of a command.
type commandResult struct {
	Stdout, Stderr string
	Kind           lifecycle.Kind
	Status         int
}

const identityFile = "/etc/cray/xname"

// runNamedCommand runs a command of package ncn or csm with the given Runner.
func runNamedCommand(
	t *testing.T, r lifecycle.Runner, node lifecycle.Node, name string, stdin string, args ...string,
) commandResult {
	t.Helper()
	cmd := lifecycle.Command{Name: name, Script: allScripts()[name], Args: args}
	if stdin != "" {
		cmd.Stdin = strings.NewReader(stdin)
	}
	res, err := r.Run(contextWithTimeout(t), node, cmd)
	a := commandResult{Stdout: string(res.Stdout), Stderr: string(res.Stderr), Kind: lifecycle.KindOf(err)}
	var exit *lifecycle.ExitError
	if errors.As(err, &exit) {
		a.Status = exit.Status
	}
	return a
}

// withCountPrefix prepends the list's length, as the scripts expect.
func withCountPrefix(list ...string) []string {
	return append([]string{fmt.Sprint(len(list))}, list...)
}

// TestReadersAgree runs the read-only scripts in memory and over SSH, and compares the results.
func TestReadersAgree(t *testing.T) {
	l := newSSHFixture(t, fakes.Layout{Masters: 1, Workers: 2, Storage: 1})
	m := l.world.Machine("ncn-w001")
	require.NoError(t, m.WriteFile("/root/.ssh/with space", fakes.File{Data: []byte("x"), Mode: 0o640, UID: 7, GID: 8}))
	require.NoError(t, m.WriteFile("/root/.ssh/$(reboot)", fakes.File{Data: []byte("y\n"), Mode: 0o600}))
	require.NoError(t, m.WriteFile("/root/.ssh/link", fakes.File{Mode: fs.ModeSymlink | 0o777, Link: "id_rsa"}))
	require.NoError(t, fakeaccess.MachineOf(m).Mkdir("/root/empty", 0o711))
	m.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		return append(disks, &blockdev.Device{
			Name: "/dev/nvme0n1", Type: "disk", Size: 1 << 40, Tran: "nvme", Model: "with <html> & \"quotes\"",
			ReadOnly: true,
		})
	})
	tests := []struct {
		name string
		args []string
	}{
		{"ncn.inspect", nil},
		{"ncn.inspect", []string{identityFile}},
		{"csm.cmdline", nil},
		{"ncn.disks", nil},
		{
			"ncn.checksums", withCountPrefix("root/.ssh/id_rsa", "no/such/file", "root/.ssh/with space",
				"root/.ssh/$(reboot)", "root/.ssh/link", "root/.ssh"),
		},
		{"ncn.checksums", withCountPrefix()},
		{"ncn.backup", withCountPrefix("root/.ssh", "etc/absent", "etc/cray/xname", "root/empty")},
		{"ncn.backup", withCountPrefix("root/.ssh/link", "root/.ssh/with space")},
		{"ncn.backup", withCountPrefix("etc/absent; rm -rf /", "-rf", "--to-command=reboot")},
		{"ncn.wipe-status", []string{"run-1", identityFile}},
	}
	for _, tt := range tests {
		for _, node := range []string{"ncn-w001", "ncn-s001"} {
			t.Run(tt.name+" on "+node, func(t *testing.T) {
				native := runNamedCommand(t, l.world.Exec(), l.lookupNode(t, node), tt.name, "", tt.args...)
				wire := runNamedCommand(t, l.exec, l.lookupNode(t, node), tt.name, "", tt.args...)
				require.Empty(t, native.Kind)
				require.Empty(t, cmp.Diff(native, wire))
			})
		}
	}
}

// A kubeadm machine is known by its root file system, and by its stamp if it has one.
func TestReadersAgreeOnAKubeadmMachine(t *testing.T) {
	l := newSSHFixture(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 1})
	m := l.world.Machine("worker1")
	stamp := fakes.File{Data: []byte("run-1\ndebian\n12\n"), Mode: 0o644, ModTime: time.Now()}
	require.NoError(t, m.PutFile(ncn.StampFile, stamp))
	require.NoError(t, m.WriteFile("/root/.ssh/later", fakes.File{Mode: 0o600}))
	for name, args := range map[string][]string{
		"ncn.inspect": nil, "ncn.disks": nil, "ncn.changed-files": {"", "1", "root/.ssh"},
		"kubeadm.state": {""}, "kubeadm.settings": nil,
	} {
		for _, node := range []string{"master1", "worker1"} {
			native := runNamedCommand(t, l.world.Exec(), l.lookupNode(t, node), name, "", args...)
			wire := runNamedCommand(t, l.exec, l.lookupNode(t, node), name, "", args...)
			require.Empty(t, native.Kind)
			require.Empty(t, cmp.Diff(native, wire), "%s on %s", name, node)
		}
	}
}

// truncatingRunner is a Runner that cuts the standard input of a restore after a number of bytes. 0
// means no cut.
type truncatingRunner struct {
	lifecycle.Runner
	l     *sshFixture
	t     *testing.T
	after int64
}

func (r truncatingRunner) Run(
	ctx context.Context, node lifecycle.Node, cmd lifecycle.Command,
) (lifecycle.Result, error) {
	if cmd.Name == "ncn.restore" && r.after > 0 {
		cmd.Stdin = io.LimitReader(cmd.Stdin, r.after)
	}
	return r.Runner.Run(ctx, r.l.lookupNode(r.t, node.Name), cmd)
}

// TestRestoreAgrees backs up and restores a node, in memory and over SSH. A truncated archive
// changes nothing.
func TestRestoreAgrees(t *testing.T) {
	level.SkipIfQuick(t, "runs many scripts over SSH")

	l := newSSHFixture(t, fakes.Layout{Workers: 2})
	for _, face := range []struct {
		node string
		exec lifecycle.Runner
	}{{"ncn-w001", l.world.Exec()}, {"ncn-w002", l.exec}} {
		t.Run(face.node, func(t *testing.T) {
			m, site := l.world.Machine(face.node), l.world.Site()
			put := func(name string, f fakes.File) { require.NoError(t, m.PutFile(name, f)) }
			put("/root/.ssh/big", fakes.File{
				Data: bytes.Repeat([]byte("0123456789abcdef"), 1<<14), Mode: 0o600, UID: 3,
			})
			put("/root/.ssh/link", fakes.File{Mode: fs.ModeSymlink | 0o777, Link: "id_rsa"})
			put("/root/.ssh/sub", fakes.File{Mode: fs.ModeDir | fs.ModeSetgid | 0o750, UID: 5, GID: 6})
			put("/root/.ssh/sub/file", fakes.File{Data: []byte("f"), Mode: 0o644})
			put("/root/.ssh/gone", fakes.File{Mode: fs.ModeDir | 0o700})
			put("/root/.ssh/gone/file", fakes.File{Data: []byte("g"), Mode: 0o640, GID: 7})
			want := snapshotFiles(t, m, "/root")
			site.Exec = truncatingRunner{face.exec, l, t, 0}
			require.NoError(t, ncn.Backup(contextWithTimeout(t), site.Host(face.node)))

			require.NoError(t, m.Remove("/root/.ssh/gone/file"))
			require.NoError(t, m.Remove("/root/.ssh/gone"))
			put("/root/.ssh/big", fakes.File{Data: []byte("small"), Mode: 0o600})
			put("/root/.ssh/sub", fakes.File{Mode: fs.ModeDir | 0o755})
			damaged := snapshotFiles(t, m, "/root")
			site.Exec = truncatingRunner{face.exec, l, t, 100_000}
			require.Error(t, ncn.Restore(contextWithTimeout(t), site.Host(face.node)))
			require.Empty(t, cmp.Diff(damaged, snapshotFiles(t, m, "/root")))
			site.Exec = truncatingRunner{face.exec, l, t, 0}
			require.NoError(t, ncn.Restore(contextWithTimeout(t), site.Host(face.node)))
			require.Empty(t, cmp.Diff(want, snapshotFiles(t, m, "/root")))
			require.Equal(t, []string{"/var/lib/lifecycle", "/var/lib/lifecycle/files"},
				m.ListPathsUnder("/var/lib/lifecycle"))
		})
	}
}

func snapshotFiles(t *testing.T, m *fakes.Machine, dir string) map[string]fakes.File {
	t.Helper()
	all := map[string]fakes.File{}
	for _, name := range m.ListPathsUnder(dir) {
		f, err := fakeaccess.MachineOf(m).Lstat(name)
		require.NoError(t, err)
		f.ModTime = time.Time{}
		f.BirthTime = time.Time{}
		all[name] = f
	}
	return all
}

// wipeFixture is one cluster with one Runner: in memory or over SSH.
type wipeFixture struct {
	l    *sshFixture
	exec lifecycle.Runner
	node lifecycle.Node
}

func (w wipeFixture) workerMachine() *fakes.Machine { return w.l.world.Machine("ncn-w001") }

// defaultInput returns valid input for the wipe script, which a test may change.
func (w wipeFixture) defaultInput(t *testing.T) map[string][]string {
	t.Helper()
	disks := runNamedCommand(t, w.exec, w.node, "ncn.disks", "")
	uuid, err := w.workerMachine().ReadFile("/sys/class/dmi/id/product_uuid")
	require.NoError(t, err)
	return map[string][]string{
		"xname": {w.workerMachine().XName()}, "uuid": {strings.TrimSpace(string(uuid))},
		"identity": {identityFile},
		"boot":     {w.workerMachine().BootID()},
		"digest":   {fmt.Sprintf("%x", sha256.Sum256([]byte(disks.Stdout)))},
		"service":  {"kubelet.service", "containerd.service"},
		"umount":   {"/var/lib/kubelet", "/run/containerd", "/var/lib/containerd", "/run/lib-containerd"},
		"disk":     {"/dev/sdc"},
	}
}

func formatWipeInput(input map[string][]string) string {
	var b strings.Builder
	for _, tag := range []string{
		"identity", "xname", "uuid", "boot", "digest", "service", "umount", "group", "array", "disk",
	} {
		for _, value := range input[tag] {
			fmt.Fprintf(&b, "%s %s\n", tag, value)
		}
	}
	return b.String()
}

func (w wipeFixture) startWipe(t *testing.T, epoch string, input map[string][]string) string {
	t.Helper()
	a := runNamedCommand(t, w.exec, w.node, "ncn.wipe-start", formatWipeInput(input), "run-1", epoch)
	require.Empty(t, a.Kind, a.Stderr)
	return a.Stdout
}

// waitForWipeStatus waits until the wipe reports its end, and returns the final status.
func (w wipeFixture) waitForWipeStatus(t *testing.T) string {
	t.Helper()
	last := ""
	var wrong []string
	require.Eventually(t, func() bool {
		a := runNamedCommand(t, w.exec, w.node, "ncn.wipe-status", "", "run-1", identityFile)
		last = a.Stdout
		ended, alive := regexp.MustCompile(`(?m)^(refused|failed|done)`).MatchString(last),
			strings.Contains(last, "alive\n")
		if a.Kind != "" || strings.Contains(last, "pid ") && !ended && !alive {
			wrong = append(wrong, fmt.Sprintf("%+v", a))
		}
		return ended && !alive
	}, time.Minute, 5*time.Millisecond)
	require.Empty(t, wrong, "a wipe that is neither alive nor ended, or could not be looked at")
	return regexp.MustCompile(`pid \d+`).ReplaceAllString(last, "pid N")
}

// TestWipesAgree runs the same scenarios on two equal clusters, one in memory and one over SSH.
func TestWipesAgree(t *testing.T) {
	level.SkipIfQuick(t, "runs many scripts over SSH")

	tests := map[string]func(t *testing.T, w wipeFixture) []string{
		"erases": func(t *testing.T, w wipeFixture) []string {
			in := w.defaultInput(t)
			return []string{
				w.startWipe(t, "1", in), w.waitForWipeStatus(t), w.startWipe(t, "1", in), w.startWipe(t, "2", in),
				w.startWipe(t, "1", in), w.waitForWipeStatus(t),
			}
		},
		"wrong xname": func(t *testing.T, w wipeFixture) []string {
			fakeaccess.MachineOf(w.workerMachine()).SetXName("x9999c0s0b0n0")
			in := w.defaultInput(t)
			in["xname"] = []string{"x3000c0s1b0n0"}
			return []string{w.startWipe(t, "1", in), w.waitForWipeStatus(t)}
		},
		"wrong uuid": func(t *testing.T, w wipeFixture) []string {
			in := w.defaultInput(t)
			in["uuid"] = []string{"00000000-0000-0000-0000-000000000000"}
			return []string{w.startWipe(t, "1", in), w.waitForWipeStatus(t)}
		},
		"no boot": func(t *testing.T, w wipeFixture) []string {
			in := w.defaultInput(t)
			delete(in, "boot")
			return []string{w.startWipe(t, "1", in), w.waitForWipeStatus(t)}
		},
		"wrong digest": func(t *testing.T, w wipeFixture) []string {
			in := w.defaultInput(t)
			w.workerMachine().BlockDevice("/dev/sdc").Signature = "xfs"
			return []string{w.startWipe(t, "1", in), w.waitForWipeStatus(t)}
		},
		"no disk": func(t *testing.T, w wipeFixture) []string {
			in := w.defaultInput(t)
			delete(in, "disk")
			return []string{w.startWipe(t, "1", in), w.waitForWipeStatus(t)}
		},
		"not mounted": func(t *testing.T, w wipeFixture) []string {
			in := w.defaultInput(t)
			in["umount"] = append(in["umount"], "/mnt/elsewhere")
			return []string{w.startWipe(t, "1", in), w.waitForWipeStatus(t)}
		},
		"group in use": func(t *testing.T, w wipeFixture) []string {
			in := w.defaultInput(t)
			in["group"] = []string{"metalvg0"}
			return []string{w.startWipe(t, "1", in), w.waitForWipeStatus(t)}
		},
		"mounted disk": func(t *testing.T, w wipeFixture) []string {
			in := w.defaultInput(t)
			delete(in, "umount")
			return []string{w.startWipe(t, "1", in), w.waitForWipeStatus(t)}
		},
		"below an overlay": func(t *testing.T, w wipeFixture) []string {
			in := w.defaultInput(t)
			in["umount"] = []string{"/var/lib/kubelet", "/run/containerd", "/run/lib-containerd"}
			return []string{w.startWipe(t, "1", in), w.waitForWipeStatus(t)}
		},
		"held disk": func(t *testing.T, w wipeFixture) []string {
			in := w.defaultInput(t)
			in["umount"] = append(in["umount"], "/metal/recovery", "/run/initramfs/live", "/run/initramfs/overlayfs",
				"/var/lib/s3fs_cache")
			in["disk"] = []string{"/dev/sda"}
			return []string{w.startWipe(t, "1", in), w.waitForWipeStatus(t)}
		},
		"arrays": func(t *testing.T, w wipeFixture) []string {
			in := w.defaultInput(t)
			in["umount"] = append(in["umount"], "/metal/recovery", "/run/initramfs/live", "/run/initramfs/overlayfs",
				"/var/lib/s3fs_cache")
			in["group"] = []string{"metalvg0"}
			in["array"] = []string{"/dev/md124", "/dev/md125", "/dev/md126", "/dev/md127"}
			in["disk"] = []string{"/dev/sda", "/dev/sdb", "/dev/sdc"}
			return []string{w.startWipe(t, "1", in), w.waitForWipeStatus(t)}
		},
		"stale": func(t *testing.T, w wipeFixture) []string {
			in := w.defaultInput(t)
			delete(in, "disk")
			return []string{w.startWipe(t, "7", in), w.waitForWipeStatus(t), w.startWipe(t, "6", in)}
		},
		"fenced": func(t *testing.T, w wipeFixture) []string {
			for _, epoch := range []string{"7", "5"} {
				require.Empty(t, runNamedCommand(t, w.exec, w.node, "ncn.wipe-fence", "", "run-1", epoch).Kind)
			}
			in := w.defaultInput(t)
			return []string{w.startWipe(t, "6", in), w.startWipe(t, "7", in), w.waitForWipeStatus(t)}
		},
		"many owners at once": func(t *testing.T, w wipeFixture) []string {
			in := w.defaultInput(t)
			responses := make(chan commandResult)
			for range 5 {
				go func() {
					responses <- runNamedCommand(t, w.exec, w.node, "ncn.wipe-start", formatWipeInput(in), "run-1", "1")
				}()
			}
			for range 5 {
				require.Empty(t, (<-responses).Kind)
			}
			return []string{w.waitForWipeStatus(t)}
		},
	}
	for name, story := range tests {
		t.Run(name, func(t *testing.T) {
			layout := fakes.Layout{Workers: 1, Erase: time.Millisecond}
			n, w := newSSHFixture(t, layout), newSSHFixture(t, layout)
			native := story(t, wipeFixture{l: n, exec: n.world.Exec(), node: n.lookupNode(t, "ncn-w001")})
			wire := story(t, wipeFixture{l: w, exec: w.exec, node: w.lookupNode(t, "ncn-w001")})
			require.Empty(t, cmp.Diff(native, wire))
			// The world is in the same state, whoever did it.
			require.Empty(t, cmp.Diff(string(fakeaccess.MachineOf(n.world.Machine("ncn-w001")).LsblkJSON()),
				string(fakeaccess.MachineOf(w.world.Machine("ncn-w001")).LsblkJSON())))
			require.Equal(t, fakeaccess.MachineOf(n.world.Machine("ncn-w001")).ProbeSignature("/dev/sdc"),
				fakeaccess.MachineOf(w.world.Machine("ncn-w001")).ProbeSignature("/dev/sdc"))
		})
	}
}

// addressedInventory is the inventory of a cluster whose nodes have SSH addresses.
type addressedInventory struct {
	lifecycle.Inventory
	l *sshFixture
}

func (ai addressedInventory) Node(ctx context.Context, name string) (lifecycle.Node, error) {
	n, err := ai.Inventory.Node(ctx, name)
	n.Addr = ai.l.server.Addrs()[name]
	return n, err
}

func (ai addressedInventory) Nodes(ctx context.Context) ([]lifecycle.Node, error) {
	nodes, err := ai.Inventory.Nodes(ctx)
	for i := range nodes {
		nodes[i].Addr = ai.l.server.Addrs()[nodes[i].Name]
	}
	return nodes, err
}

// TestMasterScripts rebuilds the first master with the real scripts: another one is promoted, its
// LUKS container is closed and erased, and the USB stick of the installation is ejected.
func TestMasterScripts(t *testing.T) {
	l := newSSHFixture(t, fakes.Layout{
		Masters: 3, POST: time.Millisecond, Boot: 4 * time.Millisecond, Erase: time.Millisecond,
		PowerDelay: time.Millisecond,
	})
	site := l.world.Site()
	site.Exec, site.Inventory, site.PollInterval, site.SettleTime = l.exec, addressedInventory{l.world, l},
		5*time.Millisecond, time.Millisecond
	l.world.Machine("ncn-m001").ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		return append(disks, &blockdev.Device{
			Name: "/dev/sdd", Type: "disk", Tran: "usb", Size: 1 << 34, Signature: "vfat", Mount: "/mnt/pitdata",
		})
	})
	keys := fakes.File{Mode: 0o600, Data: []byte("secret: dGVzdA==\n")}
	require.NoError(t, l.world.Machine("ncn-m001").PutFile("/etc/cray/kubernetes/encryption/current.yaml", keys))
	require.NoError(t, ncn.Rebuild(contextWithTimeout(t), site.Host("ncn-m001"), ncn.Master))
	require.True(t, fakeaccess.MachineOf(l.world.Machine("ncn-m001")).CanDecryptSecrets())
	require.Zero(t, l.world.Machine("ncn-m001").BlockDevice("/dev/sdd").Size)
	require.Equal(t, 2, l.world.Machine("ncn-m001").Generation())
	members, err := l.world.Etcd().Members(t.Context())
	require.NoError(t, err)
	require.Len(t, members, 3)
	manifest, err := l.world.Machine("ncn-m001").ReadFile("/etc/kubernetes/manifests/kube-apiserver.yaml")
	require.NoError(t, err)
	require.Contains(t, string(manifest), "\n    - --api-audiences=api,istio-ca\n")

	require.NoError(t, ncn.PrepareEtcd(contextWithTimeout(t), site.Host("ncn-m002")))
	m := l.world.Machine("ncn-m002")
	uuid, err := m.ReadFile("/sys/class/dmi/id/product_uuid")
	require.NoError(t, err)
	a := runNamedCommand(t, l.exec, l.lookupNode(t, "ncn-m002"), "ncn.etcd-restart", "", m.XName(),
		strings.TrimSpace(string(uuid)), m.BootID(), "run-1", identityFile)
	require.Equal(t, commandResult{}, a)
	members, err = l.world.Etcd().Members(t.Context())
	require.NoError(t, err)
	for _, m := range members {
		require.True(t, m.Healthy, m.Reason)
	}
	unit, err := m.ReadFile("/etc/systemd/system/etcd.service")
	require.NoError(t, err)
	require.Contains(t, string(unit), "--initial-cluster-state existing\n")
}

// TestJoinScriptsAgree renews the join command in memory and over SSH. Only the first master can.
func TestJoinScriptsAgree(t *testing.T) {
	l := newSSHFixture(t, fakes.Layout{Masters: 2})
	statuses := map[int]bool{}
	for _, name := range []string{"ncn-m001", "ncn-m002"} {
		run := func(r lifecycle.Runner, script string, args ...string) commandResult {
			return runNamedCommand(t, r, l.lookupNode(t, name), script, "", args...)
		}
		native := run(l.world.Exec(), "csm.renew-join")
		require.Empty(t, cmp.Diff(native, run(l.exec, "csm.renew-join")))
		statuses[native.Status] = true
		require.Equal(t, run(l.world.Exec(), "csm.has-resource", "kubeadm-certs").Stdout,
			run(l.exec, "csm.has-resource", "kubeadm-certs").Stdout)
	}
	require.Equal(t, map[int]bool{0: true, 66: true}, statuses)

	first, machine := l.lookupNode(t, "ncn-m001"), l.world.Machine("ncn-m001")
	for _, r := range []lifecycle.Runner{l.world.Exec(), l.exec} {
		require.NoError(t, machine.Remove("/etc/cray/kubernetes/kubeadm.yaml"))
		require.NoError(t, machine.Remove("/etc/cray/kubernetes/kubeadm-certs"))
		require.Equal(t, commandResult{}, runNamedCommand(t, r, first, "csm.renew-join", ""))
		require.Equal(t, "no\n", runNamedCommand(t, r, first, "csm.has-resource", "", "kubeadm-certs").Stdout)
		require.Equal(t, commandResult{}, runNamedCommand(t, r, first, "csm.promote", ""))
		require.Equal(t, "yes\n", runNamedCommand(t, r, first, "csm.has-resource", "", "kubeadm-certs").Stdout)
		require.Equal(t, "uploaded\n", runNamedCommand(t, r, first, "csm.renew-join", "").Stdout)
	}
}

// TestStorageScripts rebuilds a storage node with the real scripts: its system is replaced, and its
// OSDs stay.
func TestStorageScripts(t *testing.T) {
	level.SkipIfQuick(t, "runs many scripts over SSH")

	l := newSSHFixture(t, fakes.Layout{
		Masters: 1, Storage: 3, POST: time.Millisecond, Boot: 4 * time.Millisecond, Erase: time.Millisecond,
		PowerDelay: time.Millisecond,
	})
	site := l.world.Site()
	site.Exec, site.Inventory, site.PollInterval, site.SettleTime = l.exec, addressedInventory{l.world, l},
		5*time.Millisecond, time.Millisecond
	m := l.world.Machine("ncn-s001")
	before := fakeaccess.MachineOf(m).ProbeSignature("/dev/sdg")
	_, image := fakes.CSM16.NextImages()
	require.NoError(t, ncn.Rebuild(contextWithTimeout(t), site.Host("ncn-s001"), ncn.Storage,
		ncn.Image(image.Path, image.Version)))
	require.Equal(t, 2, m.Generation())
	require.Equal(t, before, fakeaccess.MachineOf(m).ProbeSignature("/dev/sdg"))
	for _, what := range []string{"s3-balancer", "admin.conf", "ceph.conf", "spire-agent"} {
		out, err := l.world.Exec().Run(t.Context(), l.lookupNode(t, m.Name()), lifecycle.Command{
			Name: "csm.has-resource", Script: allScripts()["csm.has-resource"], Args: []string{what},
			HostKeys: []string{m.PublicHostKey()},
		})
		require.NoError(t, err)
		require.Equal(t, "yes\n", string(out.Stdout), what)
	}
	knownHosts, err := l.world.Machine("ncn-m001").ReadFile("/root/.ssh/known_hosts")
	require.NoError(t, err)
	require.Equal(t, "ncn-s001 "+m.PublicHostKey()+"\n", string(knownHosts))
	health, _, _ := l.world.RunCeph("health")
	require.Equal(t, "HEALTH_OK\n", health)
	require.NoError(t, ncn.PostUpgrade(contextWithTimeout(t), site.Host("ncn-m001")))
}

package fakessh_test

import (
	"bytes"
	"context"
	"crypto/sha256"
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

// TestReadersAgree runs the read-only scripts in memory and over SSH, and compares the results.
func TestReadersAgree(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Masters: 1, Workers: 2, Storage: 1})
	m := f.cluster.Machine("ncn-w001")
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
		{"ncn.ping", nil},
		{"ncn.ping", []string{identityFile}},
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
				inMemory := runNamedCommand(t, f.cluster.Exec(), f.node(node), tt.name, "", tt.args...)
				overSSH := runNamedCommand(t, f.exec, f.node(node), tt.name, "", tt.args...)

				require.Empty(t, inMemory.Kind)
				require.Empty(t, cmp.Diff(inMemory, overSSH))
			})
		}
	}
}

// A kubeadm machine is known by its root file system, and by its stamp if it has one.
func TestReadersAgreeOnAKubeadmMachine(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 1})
	m := f.cluster.Machine("worker1")
	stamp := fakes.File{Data: []byte("run-1\ndebian\n12\n"), Mode: 0o644, ModTime: time.Now()}
	require.NoError(t, m.PutFile(ncn.StampFile, stamp))
	require.NoError(t, m.WriteFile("/root/.ssh/later", fakes.File{Mode: 0o600}))

	scripts := map[string][]string{
		"ncn.inspect": nil, "ncn.disks": nil, "ncn.changed-files": {"", "1", "root/.ssh"},
		"kubeadm.state": {""}, "kubeadm.settings": nil,
	}
	for name, args := range scripts {
		for _, node := range []string{"master1", "worker1"} {
			t.Run(name+" on "+node, func(t *testing.T) {
				inMemory := runNamedCommand(t, f.cluster.Exec(), f.node(node), name, "", args...)
				overSSH := runNamedCommand(t, f.exec, f.node(node), name, "", args...)

				require.Empty(t, inMemory.Kind)
				require.Empty(t, cmp.Diff(inMemory, overSSH), "%s on %s", name, node)
			})
		}
	}
}

// truncatingRunner truncates the standard input of a restore.
type truncatingRunner struct {
	lifecycle.Runner
	fixture *sshFixture
	after   int64 // bytes; 0 means no truncation
}

func (r truncatingRunner) Run(
	ctx context.Context, node lifecycle.Node, cmd lifecycle.Command,
) (lifecycle.Result, error) {
	if cmd.Name == "ncn.restore" && r.after > 0 {
		cmd.Stdin = io.LimitReader(cmd.Stdin, r.after)
	}
	return r.Runner.Run(ctx, r.fixture.node(node.Name), cmd)
}

// TestRestoreAgrees backs up and restores a node, in memory and over SSH. A truncated archive
// changes nothing.
func TestRestoreAgrees(t *testing.T) {
	level.SkipIfQuick(t, "runs many scripts over SSH")

	f := newSSHFixture(t, fakes.Layout{Workers: 2})
	tests := []struct {
		name, node string
		exec       lifecycle.Runner
	}{
		{name: "memory", node: "ncn-w001", exec: f.cluster.Exec()},
		{name: "SSH", node: "ncn-w002", exec: f.exec},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			m := f.cluster.Machine(tt.node)
			site := f.cluster.Site()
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
			site.Exec = truncatingRunner{Runner: tt.exec, fixture: f}
			require.NoError(t, ncn.Backup(contextWithTimeout(t), site.Host(tt.node)))

			require.NoError(t, m.Remove("/root/.ssh/gone/file"))
			require.NoError(t, m.Remove("/root/.ssh/gone"))
			put("/root/.ssh/big", fakes.File{Data: []byte("small"), Mode: 0o600})
			put("/root/.ssh/sub", fakes.File{Mode: fs.ModeDir | 0o755})
			damaged := snapshotFiles(t, m, "/root")

			site.Exec = truncatingRunner{Runner: tt.exec, fixture: f, after: 100_000}
			require.Error(t, ncn.Restore(contextWithTimeout(t), site.Host(tt.node)))
			require.Empty(t, cmp.Diff(damaged, snapshotFiles(t, m, "/root")))

			site.Exec = truncatingRunner{Runner: tt.exec, fixture: f}
			require.NoError(t, ncn.Restore(contextWithTimeout(t), site.Host(tt.node)))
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
	cluster *fakes.Cluster
	exec    lifecycle.Runner
	node    lifecycle.Node
}

func (w wipeFixture) workerMachine() *fakes.Machine { return w.cluster.Machine("ncn-w001") }

// defaultInput returns valid input for the wipe script, which a test may change.
func (w wipeFixture) defaultInput(t *testing.T) map[string][]string {
	t.Helper()
	disks := runNamedCommand(t, w.exec, w.node, "ncn.disks", "")
	uuid, err := w.workerMachine().ReadFile("/sys/class/dmi/id/product_uuid")
	require.NoError(t, err)

	return map[string][]string{
		"xname":    {w.workerMachine().XName()},
		"uuid":     {strings.TrimSpace(string(uuid))},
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
	tags := []string{"identity", "xname", "uuid", "boot", "digest", "service", "umount", "group", "array", "disk"}
	for _, tag := range tags {
		for _, value := range input[tag] {
			fmt.Fprintf(&b, "%s %s\n", tag, value)
		}
	}
	return b.String()
}

func (w wipeFixture) startWipe(t *testing.T, epoch string, input map[string][]string) string {
	t.Helper()
	result := runNamedCommand(t, w.exec, w.node, "ncn.wipe-start", formatWipeInput(input), "run-1", epoch)
	require.Empty(t, result.Kind, result.Stderr)
	return result.Stdout
}

// waitForWipeStatus waits until the wipe reports its end, and returns the final status.
func (w wipeFixture) waitForWipeStatus(t *testing.T) string {
	t.Helper()
	last := ""
	var wrong []string
	require.Eventually(t, func() bool {
		result := runNamedCommand(t, w.exec, w.node, "ncn.wipe-status", "", "run-1", identityFile)
		last = result.Stdout
		ended := regexp.MustCompile(`(?m)^(refused|failed|done)`).MatchString(last)
		alive := strings.Contains(last, "alive\n")
		// The status can miss a process that is just writing its first line. A run then asks again.
		isStarting := regexp.MustCompile(`(?m)^pid \d+\nend$`).MatchString(last)
		hasVanished := strings.Contains(last, "pid ") && !ended && !alive && !isStarting
		if result.Kind != "" || hasVanished {
			wrong = append(wrong, fmt.Sprintf("%+v", result))
		}
		return ended && !alive
	}, time.Minute, 5*time.Millisecond)

	require.Empty(t, wrong, "the status must be readable, and show a running or an ended wipe")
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
	for name, scenario := range tests {
		t.Run(name, func(t *testing.T) {
			layout := fakes.Layout{Workers: 1, Erase: time.Millisecond}
			cluster := fakes.New(layout)
			inMemory := wipeFixture{cluster: cluster, exec: cluster.Exec(), node: lifecycle.Node{Name: "ncn-w001"}}
			f := newSSHFixture(t, layout)
			overSSH := wipeFixture{cluster: f.cluster, exec: f.exec, node: f.node("ncn-w001")}

			require.Empty(t, cmp.Diff(scenario(t, inMemory), scenario(t, overSSH)))

			want, got := fakeaccess.MachineOf(inMemory.workerMachine()), fakeaccess.MachineOf(overSSH.workerMachine())
			require.Empty(t, cmp.Diff(string(want.LsblkJSON()), string(got.LsblkJSON())))
			require.Equal(t, want.ProbeSignature("/dev/sdc"), got.ProbeSignature("/dev/sdc"))
		})
	}
}

// addressedInventory is the inventory of a cluster whose nodes have SSH addresses.
type addressedInventory struct {
	lifecycle.Inventory
	fixture *sshFixture
}

func (ai addressedInventory) Node(ctx context.Context, name string) (lifecycle.Node, error) {
	n, err := ai.Inventory.Node(ctx, name)
	n.Addr = ai.fixture.server.Addrs()[name]
	return n, err
}

func (ai addressedInventory) Nodes(ctx context.Context) ([]lifecycle.Node, error) {
	nodes, err := ai.Inventory.Nodes(ctx)
	for i := range nodes {
		nodes[i].Addr = ai.fixture.server.Addrs()[nodes[i].Name]
	}
	return nodes, err
}

// siteOverSSH returns a site that runs its scripts through the SSH server, and polls quickly.
func (f *sshFixture) siteOverSSH() *ncn.Site {
	site := f.cluster.Site()
	site.Exec = f.exec
	site.Inventory = addressedInventory{f.cluster, f}
	site.PollInterval = 5 * time.Millisecond
	site.SettleTime = time.Millisecond
	return site
}

// TestMasterScripts rebuilds the first master with the real scripts: another one is promoted, its
// LUKS container is closed and erased, and the USB stick of the installation is ejected.
func TestMasterScripts(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{
		Masters: 3, POST: time.Millisecond, Boot: 4 * time.Millisecond, Erase: time.Millisecond,
		PowerDelay: time.Millisecond,
	})
	site := f.siteOverSSH()
	f.cluster.Machine("ncn-m001").ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		return append(disks, &blockdev.Device{
			Name: "/dev/sdd", Type: "disk", Tran: "usb", Size: 1 << 34, Signature: "vfat", Mount: "/mnt/pitdata",
		})
	})
	keys := fakes.File{Mode: 0o600, Data: []byte("secret: dGVzdA==\n")}
	require.NoError(t, f.cluster.Machine("ncn-m001").PutFile("/etc/cray/kubernetes/encryption/current.yaml", keys))

	require.NoError(t, ncn.Rebuild(contextWithTimeout(t), site.Host("ncn-m001"), ncn.Master))

	require.True(t, fakeaccess.MachineOf(f.cluster.Machine("ncn-m001")).CanDecryptSecrets())
	require.Zero(t, f.cluster.Machine("ncn-m001").BlockDevice("/dev/sdd").Size)
	require.Equal(t, 2, f.cluster.Machine("ncn-m001").Generation())
	members, err := f.cluster.Etcd().Members(t.Context())
	require.NoError(t, err)
	require.Len(t, members, 3)
	manifest, err := f.cluster.Machine("ncn-m001").ReadFile("/etc/kubernetes/manifests/kube-apiserver.yaml")
	require.NoError(t, err)
	require.Contains(t, string(manifest), "\n    - --api-audiences=api,istio-ca\n")

	// Another master rejoins etcd without a rebuild.
	require.NoError(t, ncn.PrepareEtcd(contextWithTimeout(t), site.Host("ncn-m002")))
	m := f.cluster.Machine("ncn-m002")
	uuid, err := m.ReadFile("/sys/class/dmi/id/product_uuid")
	require.NoError(t, err)
	result := runNamedCommand(t, f.exec, f.node("ncn-m002"), "ncn.etcd-restart", "", m.XName(),
		strings.TrimSpace(string(uuid)), m.BootID(), "run-1", identityFile)
	require.Equal(t, commandResult{}, result)

	members, err = f.cluster.Etcd().Members(t.Context())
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
	f := newSSHFixture(t, fakes.Layout{Masters: 2})
	statuses := map[int]bool{}
	for _, name := range []string{"ncn-m001", "ncn-m002"} {
		run := func(r lifecycle.Runner, script string, args ...string) commandResult {
			return runNamedCommand(t, r, f.node(name), script, "", args...)
		}
		inMemory := run(f.cluster.Exec(), "csm.renew-join")
		require.Empty(t, cmp.Diff(inMemory, run(f.exec, "csm.renew-join")))
		statuses[inMemory.Status] = true
		require.Equal(t, run(f.cluster.Exec(), "csm.has-resource", "kubeadm-certs").Stdout,
			run(f.exec, "csm.has-resource", "kubeadm-certs").Stdout)
	}
	require.Equal(t, map[int]bool{0: true, 66: true}, statuses, "the second master does not have the script")

	// Without kubeadm.yaml, a renewal uploads no certificates until the master is promoted again.
	first := f.node("ncn-m001")
	machine := f.cluster.Machine("ncn-m001")
	for _, r := range []lifecycle.Runner{f.cluster.Exec(), f.exec} {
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

	f := newSSHFixture(t, fakes.Layout{
		Masters: 1, Storage: 3, POST: time.Millisecond, Boot: 4 * time.Millisecond, Erase: time.Millisecond,
		PowerDelay: time.Millisecond,
	})
	site := f.siteOverSSH()
	m := f.cluster.Machine("ncn-s001")
	before := fakeaccess.MachineOf(m).ProbeSignature("/dev/sdg")
	_, image := fakes.CSM16.NextImages()

	require.NoError(t, ncn.Rebuild(contextWithTimeout(t), site.Host("ncn-s001"), ncn.Storage,
		ncn.Image(image.Path, image.Version)))

	require.Equal(t, 2, m.Generation())
	require.Equal(t, before, fakeaccess.MachineOf(m).ProbeSignature("/dev/sdg"))
	for _, what := range []string{"s3-balancer", "admin.conf", "ceph.conf", "spire-agent"} {
		out, err := f.cluster.Exec().Run(t.Context(), f.node(m.Name()), lifecycle.Command{
			Name: "csm.has-resource", Script: allScripts()["csm.has-resource"], Args: []string{what},
			HostKeys: []string{m.PublicHostKey()},
		})
		require.NoError(t, err)
		require.Equal(t, "yes\n", string(out.Stdout), what)
	}

	knownHosts, err := f.cluster.Machine("ncn-m001").ReadFile("/root/.ssh/known_hosts")
	require.NoError(t, err)
	require.Equal(t, "ncn-s001 "+m.PublicHostKey()+"\n", string(knownHosts))
	health, _, _ := f.cluster.RunCeph("health")
	require.Equal(t, "HEALTH_OK\n", health)

	require.NoError(t, ncn.PostUpgrade(contextWithTimeout(t), site.Host("ncn-m001")))
}

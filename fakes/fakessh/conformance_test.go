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
	"github.com/ncnkit/lifecycle/ncn"
)

// answer is what a caller sees of a command.
type answer struct {
	Stdout, Stderr string
	Kind           lifecycle.Kind
	Status         int
}

// ask runs a command of ncn's over one face.
func ask(t *testing.T, r lifecycle.Runner, node lifecycle.Node, name string, stdin string, args ...string) answer {
	t.Helper()
	cmd := lifecycle.Command{Name: name, Script: ncn.Scripts()[name], Args: args}
	if stdin != "" {
		cmd.Stdin = strings.NewReader(stdin)
	}
	res, err := r.Run(deadline(t), node, cmd)
	a := answer{Stdout: string(res.Stdout), Stderr: string(res.Stderr), Kind: lifecycle.KindOf(err)}
	var exit *lifecycle.ExitError
	if errors.As(err, &exit) {
		a.Status = exit.Status
	}
	return a
}

// counted is a list as the scripts take it.
func counted(list ...string) []string { return append([]string{fmt.Sprint(len(list))}, list...) }

// TestReadersAgree runs what changes nothing on one world through both faces.
func TestReadersAgree(t *testing.T) {
	l := newLab(t, fakes.Layout{Masters: 1, Workers: 2, Storage: 1})
	m := l.world.Machine("ncn-w001")
	require.NoError(t, m.WriteFile("/root/.ssh/with space", fakes.File{Data: []byte("x"), Mode: 0o640, UID: 7, GID: 8}))
	require.NoError(t, m.WriteFile("/root/.ssh/$(reboot)", fakes.File{Data: []byte("y\n"), Mode: 0o600}))
	require.NoError(t, m.WriteFile("/root/.ssh/link", fakes.File{Mode: fs.ModeSymlink | 0o777, Link: "id_rsa"}))
	require.NoError(t, m.Mkdir("/root/empty", 0o711))
	m.Disks(func(disks []*fakes.Device) []*fakes.Device {
		return append(disks, &fakes.Device{Name: "/dev/nvme0n1", Type: "disk", Size: 1 << 40, Tran: "nvme", Model: "with <html> & \"quotes\"", ReadOnly: true})
	})
	tests := []struct {
		name string
		args []string
	}{
		{"ncn.inspect", nil},
		{"ncn.disks", nil},
		{"ncn.sums", counted("root/.ssh/id_rsa", "no/such/file", "root/.ssh/with space", "root/.ssh/$(reboot)", "root/.ssh/link", "root/.ssh")},
		{"ncn.sums", counted()},
		{"ncn.backup", counted("root/.ssh", "etc/absent", "etc/cray/xname", "root/empty")},
		{"ncn.backup", counted("root/.ssh/link", "root/.ssh/with space")},
		{"ncn.backup", counted("etc/absent; rm -rf /", "-rf", "--to-command=reboot")},
		{"ncn.wipe-look", []string{"run-1"}},
	}
	for _, tt := range tests {
		for _, node := range []string{"ncn-w001", "ncn-s001"} {
			t.Run(tt.name+" on "+node, func(t *testing.T) {
				native := ask(t, l.world.Exec(), l.node(t, node), tt.name, "", tt.args...)
				wire := ask(t, l.exec, l.node(t, node), tt.name, "", tt.args...)
				require.Empty(t, native.Kind)
				require.Empty(t, cmp.Diff(native, wire))
			})
		}
	}
}

// ends is a Runner for nodes of a lab. ends ends the standard input of a restore after so many bytes; 0: where it ends.
type ends struct {
	lifecycle.Runner
	l     *lab
	t     *testing.T
	after int64
}

func (r ends) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	if cmd.Name == "ncn.restore" && r.after > 0 {
		cmd.Stdin = io.LimitReader(cmd.Stdin, r.after)
	}
	return r.Runner.Run(ctx, r.l.node(r.t, node.Name), cmd)
}

// TestRestoreAgrees backs a node up and restores it, over both faces. An archive that is cut changes nothing.
func TestRestoreAgrees(t *testing.T) {
	if testing.Short() {
		t.Skip("runs many scripts over SSH")
	}
	l := newLab(t, fakes.Layout{Workers: 2})
	for _, face := range []struct {
		node string
		exec lifecycle.Runner
	}{{"ncn-w001", l.world.Exec()}, {"ncn-w002", l.exec}} {
		t.Run(face.node, func(t *testing.T) {
			m, site := l.world.Machine(face.node), l.world.Site()
			put := func(name string, f fakes.File) { require.NoError(t, m.Put(name, f)) }
			put("/root/.ssh/big", fakes.File{Data: bytes.Repeat([]byte("0123456789abcdef"), 1<<14), Mode: 0o600, UID: 3})
			put("/root/.ssh/link", fakes.File{Mode: fs.ModeSymlink | 0o777, Link: "id_rsa"})
			put("/root/.ssh/sub", fakes.File{Mode: fs.ModeDir | fs.ModeSetgid | 0o750, UID: 5, GID: 6})
			put("/root/.ssh/sub/file", fakes.File{Data: []byte("f"), Mode: 0o644})
			put("/root/.ssh/gone", fakes.File{Mode: fs.ModeDir | 0o700})
			put("/root/.ssh/gone/file", fakes.File{Data: []byte("g"), Mode: 0o640, GID: 7})
			want := files(t, m, "/root")
			site.Exec = ends{face.exec, l, t, 0}
			require.NoError(t, ncn.Backup(deadline(t), site.Host(face.node)))

			require.NoError(t, m.Remove("/root/.ssh/gone/file"))
			require.NoError(t, m.Remove("/root/.ssh/gone"))
			put("/root/.ssh/big", fakes.File{Data: []byte("small"), Mode: 0o600})
			put("/root/.ssh/sub", fakes.File{Mode: fs.ModeDir | 0o755})
			damaged := files(t, m, "/root")
			site.Exec = ends{face.exec, l, t, 100_000}
			require.Error(t, ncn.Restore(deadline(t), site.Host(face.node)))
			require.Empty(t, cmp.Diff(damaged, files(t, m, "/root")))
			site.Exec = ends{face.exec, l, t, 0}
			require.NoError(t, ncn.Restore(deadline(t), site.Host(face.node)))
			require.Empty(t, cmp.Diff(want, files(t, m, "/root")))
			require.Equal(t, []string{"/var/lib/lifecycle", "/var/lib/lifecycle/files"}, m.Files("/var/lib/lifecycle"))
		})
	}
}

func files(t *testing.T, m *fakes.Machine, dir string) map[string]fakes.File {
	t.Helper()
	all := map[string]fakes.File{}
	for _, name := range m.Files(dir) {
		f, err := m.Lstat(name)
		require.NoError(t, err)
		f.ModTime = time.Time{}
		all[name] = f
	}
	return all
}

// wipe is one world seen over one face.
type wipe struct {
	l    *lab
	exec lifecycle.Runner
	node lifecycle.Node
}

func (w wipe) machine() *fakes.Machine { return w.l.world.Machine("ncn-w001") }

// input is what the script wants to hear, before a test changes it.
func (w wipe) input(t *testing.T) map[string][]string {
	t.Helper()
	disks := ask(t, w.exec, w.node, "ncn.disks", "")
	uuid, err := w.machine().ReadFile("/sys/class/dmi/id/product_uuid")
	require.NoError(t, err)
	return map[string][]string{
		"xname": {w.machine().XName()}, "uuid": {strings.TrimSpace(string(uuid))}, "boot": {w.machine().BootID()},
		"digest":  {fmt.Sprintf("%x", sha256.Sum256([]byte(disks.Stdout)))},
		"service": {"kubelet.service", "containerd.service"},
		"umount":  {"/var/lib/kubelet", "/run/containerd", "/var/lib/containerd", "/run/lib-containerd"},
		"disk":    {"/dev/sdc"},
	}
}

func lines(input map[string][]string) string {
	var b strings.Builder
	for _, tag := range []string{"xname", "uuid", "boot", "digest", "service", "umount", "group", "array", "disk"} {
		for _, value := range input[tag] {
			fmt.Fprintf(&b, "%s %s\n", tag, value)
		}
	}
	return b.String()
}

func (w wipe) start(t *testing.T, epoch string, input map[string][]string) string {
	t.Helper()
	a := ask(t, w.exec, w.node, "ncn.wipe-start", lines(input), "run-1", epoch)
	require.Empty(t, a.Kind, a.Stderr)
	return a.Stdout
}

// look waits until the wipe has told its end, and returns what is told then.
func (w wipe) look(t *testing.T) string {
	t.Helper()
	last := ""
	var wrong []string
	require.Eventually(t, func() bool {
		a := ask(t, w.exec, w.node, "ncn.wipe-look", "", "run-1")
		last = a.Stdout
		ended, alive := regexp.MustCompile(`(?m)^(refused|failed|done)`).MatchString(last), strings.Contains(last, "alive\n")
		if a.Kind != "" || strings.Contains(last, "pid ") && !ended && !alive {
			wrong = append(wrong, fmt.Sprintf("%+v", a))
		}
		return ended && !alive
	}, time.Minute, 5*time.Millisecond)
	require.Empty(t, wrong, "a wipe that is neither alive nor ended, or could not be looked at")
	return regexp.MustCompile(`pid \d+`).ReplaceAllString(last, "pid N")
}

// TestWipesAgree plays the same story on two equal worlds, one per face.
func TestWipesAgree(t *testing.T) {
	if testing.Short() {
		t.Skip("runs many scripts over SSH")
	}
	tests := map[string]func(t *testing.T, w wipe) []string{
		"erases": func(t *testing.T, w wipe) []string {
			in := w.input(t)
			return []string{w.start(t, "1", in), w.look(t), w.start(t, "1", in), w.start(t, "2", in), w.start(t, "1", in), w.look(t)}
		},
		"wrong xname": func(t *testing.T, w wipe) []string {
			w.machine().SetXName("x9999c0s0b0n0")
			in := w.input(t)
			in["xname"] = []string{"x3000c0s1b0n0"}
			return []string{w.start(t, "1", in), w.look(t)}
		},
		"wrong uuid": func(t *testing.T, w wipe) []string {
			in := w.input(t)
			in["uuid"] = []string{"00000000-0000-0000-0000-000000000000"}
			return []string{w.start(t, "1", in), w.look(t)}
		},
		"no boot": func(t *testing.T, w wipe) []string {
			in := w.input(t)
			delete(in, "boot")
			return []string{w.start(t, "1", in), w.look(t)}
		},
		"wrong digest": func(t *testing.T, w wipe) []string {
			in := w.input(t)
			w.machine().Device("/dev/sdc").Signature = "xfs"
			return []string{w.start(t, "1", in), w.look(t)}
		},
		"no disk": func(t *testing.T, w wipe) []string {
			in := w.input(t)
			delete(in, "disk")
			return []string{w.start(t, "1", in), w.look(t)}
		},
		"not mounted": func(t *testing.T, w wipe) []string {
			in := w.input(t)
			in["umount"] = append(in["umount"], "/mnt/elsewhere")
			return []string{w.start(t, "1", in), w.look(t)}
		},
		"group in use": func(t *testing.T, w wipe) []string {
			in := w.input(t)
			in["group"] = []string{"metalvg0"}
			return []string{w.start(t, "1", in), w.look(t)}
		},
		"mounted disk": func(t *testing.T, w wipe) []string {
			in := w.input(t)
			delete(in, "umount")
			return []string{w.start(t, "1", in), w.look(t)}
		},
		"below an overlay": func(t *testing.T, w wipe) []string {
			in := w.input(t)
			in["umount"] = []string{"/var/lib/kubelet", "/run/containerd", "/run/lib-containerd"}
			return []string{w.start(t, "1", in), w.look(t)}
		},
		"held disk": func(t *testing.T, w wipe) []string {
			in := w.input(t)
			in["umount"] = append(in["umount"], "/metal/recovery", "/run/initramfs/live", "/run/initramfs/overlayfs", "/var/lib/s3fs_cache")
			in["disk"] = []string{"/dev/sda"}
			return []string{w.start(t, "1", in), w.look(t)}
		},
		"arrays": func(t *testing.T, w wipe) []string {
			in := w.input(t)
			in["umount"] = append(in["umount"], "/metal/recovery", "/run/initramfs/live", "/run/initramfs/overlayfs", "/var/lib/s3fs_cache")
			in["group"] = []string{"metalvg0"}
			in["array"] = []string{"/dev/md124", "/dev/md125", "/dev/md126", "/dev/md127"}
			in["disk"] = []string{"/dev/sda", "/dev/sdb", "/dev/sdc"}
			return []string{w.start(t, "1", in), w.look(t)}
		},
		"stale": func(t *testing.T, w wipe) []string {
			in := w.input(t)
			delete(in, "disk")
			return []string{w.start(t, "7", in), w.look(t), w.start(t, "6", in)}
		},
		"fenced": func(t *testing.T, w wipe) []string {
			for _, epoch := range []string{"7", "5"} {
				require.Empty(t, ask(t, w.exec, w.node, "ncn.wipe-fence", "", "run-1", epoch).Kind)
			}
			in := w.input(t)
			return []string{w.start(t, "6", in), w.start(t, "7", in), w.look(t)}
		},
		"many drivers at once": func(t *testing.T, w wipe) []string {
			in := w.input(t)
			answers := make(chan answer)
			for range 5 {
				go func() { answers <- ask(t, w.exec, w.node, "ncn.wipe-start", lines(in), "run-1", "1") }()
			}
			for range 5 {
				require.Empty(t, (<-answers).Kind)
			}
			return []string{w.look(t)}
		},
	}
	for name, story := range tests {
		t.Run(name, func(t *testing.T) {
			layout := fakes.Layout{Workers: 1, Erase: time.Millisecond}
			n, w := newLab(t, layout), newLab(t, layout)
			native := story(t, wipe{l: n, exec: n.world.Exec(), node: n.node(t, "ncn-w001")})
			wire := story(t, wipe{l: w, exec: w.exec, node: w.node(t, "ncn-w001")})
			require.Empty(t, cmp.Diff(native, wire))
			// The world is in the same state, whoever did it.
			require.Empty(t, cmp.Diff(string(n.world.Machine("ncn-w001").LsblkJSON()), string(w.world.Machine("ncn-w001").LsblkJSON())))
			require.Equal(t, n.world.Machine("ncn-w001").Probe("/dev/sdc"), w.world.Machine("ncn-w001").Probe("/dev/sdc"))
		})
	}
}

// known is the inventory of a world whose nodes have addresses.
type known struct {
	lifecycle.Inventory
	l *lab
}

func (k known) Node(ctx context.Context, name string) (lifecycle.Node, error) {
	n, err := k.Inventory.Node(ctx, name)
	n.Addr = k.l.server.Addrs()[name]
	return n, err
}

func (k known) Nodes(ctx context.Context) ([]lifecycle.Node, error) {
	nodes, err := k.Inventory.Nodes(ctx)
	for i := range nodes {
		nodes[i].Addr = k.l.server.Addrs()[nodes[i].Name]
	}
	return nodes, err
}

// TestMasterScripts rebuilds the first master with the real scripts: another one is promoted, its LUKS container is closed and
// erased, and the USB stick of the installation is ejected.
func TestMasterScripts(t *testing.T) {
	l := newLab(t, fakes.Layout{Masters: 3, POST: time.Millisecond, Boot: 4 * time.Millisecond, Erase: time.Millisecond, PowerDelay: time.Millisecond})
	site := l.world.Site()
	site.Exec, site.Inventory, site.Poll, site.Settle = l.exec, known{l.world, l}, 5*time.Millisecond, time.Millisecond
	l.world.Machine("ncn-m001").Disks(func(disks []*fakes.Device) []*fakes.Device {
		return append(disks, &fakes.Device{Name: "/dev/sdd", Type: "disk", Tran: "usb", Size: 1 << 34, Signature: "vfat", Mount: "/mnt/pitdata"})
	})
	keys := fakes.File{Mode: 0o600, Data: []byte("secret: dGVzdA==\n")}
	require.NoError(t, l.world.Machine("ncn-m001").Put("/etc/cray/kubernetes/encryption/current.yaml", keys))
	require.NoError(t, ncn.Rebuild(deadline(t), site.Host("ncn-m001"), ncn.Master))
	require.True(t, l.world.Machine("ncn-m001").ReadsSecrets())
	require.Zero(t, l.world.Machine("ncn-m001").Device("/dev/sdd").Size)
	require.Equal(t, 2, l.world.Machine("ncn-m001").Generation())
	members, err := l.world.Etcd().Members(t.Context())
	require.NoError(t, err)
	require.Len(t, members, 3)
	manifest, err := l.world.Machine("ncn-m001").ReadFile("/etc/kubernetes/manifests/kube-apiserver.yaml")
	require.NoError(t, err)
	require.Contains(t, string(manifest), "\n    - --api-audiences=api,istio-ca\n")

	require.NoError(t, ncn.PrepareEtcd(deadline(t), site.Host("ncn-m002")))
	m := l.world.Machine("ncn-m002")
	uuid, err := m.ReadFile("/sys/class/dmi/id/product_uuid")
	require.NoError(t, err)
	a := ask(t, l.exec, l.node(t, "ncn-m002"), "ncn.etcd-restart", "", m.XName(), strings.TrimSpace(string(uuid)), m.BootID(), "run-1")
	require.Equal(t, answer{}, a)
	members, err = l.world.Etcd().Members(t.Context())
	require.NoError(t, err)
	for _, m := range members {
		require.True(t, m.Healthy, m.Why)
	}
	unit, err := m.ReadFile("/etc/systemd/system/etcd.service")
	require.NoError(t, err)
	require.Contains(t, string(unit), "--initial-cluster-state existing\n")
}

// TestStorageScripts rebuilds a storage node with the real scripts: its system is replaced, and its OSDs stay.
func TestStorageScripts(t *testing.T) {
	if testing.Short() {
		t.Skip("runs many scripts over SSH")
	}
	l := newLab(t, fakes.Layout{Masters: 1, Storage: 3, POST: time.Millisecond, Boot: 4 * time.Millisecond, Erase: time.Millisecond, PowerDelay: time.Millisecond})
	site := l.world.Site()
	site.Exec, site.Inventory, site.Poll, site.Settle = l.exec, known{l.world, l}, 5*time.Millisecond, time.Millisecond
	m := l.world.Machine("ncn-s001")
	before := m.Probe("/dev/sdg")
	require.NoError(t, ncn.Rebuild(deadline(t), site.Host("ncn-s001"), ncn.Storage, ncn.Image("ncn-images/ceph", "0.1.110")))
	require.Equal(t, 2, m.Generation())
	require.Equal(t, before, m.Probe("/dev/sdg"))
	for _, what := range []string{"s3-balancer", "admin.conf", "ceph.conf", "spire-agent"} {
		out, err := l.world.Exec().Run(t.Context(), l.node(t, m.Name()), lifecycle.Command{
			Name: "ncn.offers", Script: ncn.Scripts()["ncn.offers"], Args: []string{what}, HostKeys: []string{m.AuthorizedKey()},
		})
		require.NoError(t, err)
		require.Equal(t, "yes\n", string(out.Stdout), what)
	}
	knownHosts, err := l.world.Machine("ncn-m001").ReadFile("/root/.ssh/known_hosts")
	require.NoError(t, err)
	require.Equal(t, "ncn-s001 "+m.AuthorizedKey()+"\n", string(knownHosts))
	health, _, _ := l.world.Ceph("health")
	require.Equal(t, "HEALTH_OK\n", health)
	require.NoError(t, ncn.PostUpgrade(deadline(t), site.Host("ncn-m001")))
}

package itest_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
)

const mib = 1 << 20

// took says how long a test took, whatever becomes of it.
func took(t *testing.T) {
	began := time.Now()
	t.Cleanup(func() { t.Logf("took %.1f s", time.Since(began).Seconds()) })
}

// armed tells whether the node erases itself at its next boot.
func (n *node) armed(t *testing.T) bool {
	t.Helper()
	it, err := n.world.Node(bounded(t), "ncn-w001")
	require.NoError(t, err)
	e, err := n.world.BSS().Get(bounded(t), it.XName)
	require.NoError(t, err)
	return bss.Armed(e)
}

// The node has a disk with a partition table, a file system, a physical volume and an array's member in its partitions; one
// that is a file system and mounted where containers live; one that is a physical volume and one that is an array's
// member; one with DOS partitions; and an empty one. ncn.Wipe takes all of that away, over the real SSH server, with the
// real tools: and nothing from the disk that the system runs from, one that cannot be written, and one that the node does
// not have.
func TestWipeLoopDevices(t *testing.T) {
	took(t)
	n := startNode(t)
	blank(t, n.image("parts.img"), 64*mib)
	gpt(t, n.image("parts.img"), 16, 8, 8)
	filesystem(t, "ext4", n.image("parts.img"), 1*mib, 16*mib)
	lvmMember(t, n.image("parts.img"), 17*mib)
	mdMember(t, n.image("parts.img"), 25*mib)
	blank(t, n.image("containers.img"), 320*mib)
	filesystem(t, "xfs", n.image("containers.img"), 0, 320*mib)
	blank(t, n.image("volume.img"), 4*mib)
	lvmMember(t, n.image("volume.img"), 0)
	blank(t, n.image("member.img"), 4*mib)
	mdMember(t, n.image("member.img"), 0)
	blank(t, n.image("dos.img"), 8*mib)
	put(t, n.image("dos.img"), 446, []byte("\x00\x00\x00\x00\x83\x00\x00\x00\x00\x08\x00\x00\x00\x08\x00\x00")) // at 1 MiB, 1 MiB long
	put(t, n.image("dos.img"), 510, []byte("\x55\xaa"))
	blank(t, n.image("empty.img"), 4*mib)
	for _, name := range []string{"system.img", "readonly.img", "elsewhere.img"} {
		blank(t, n.image(name), 16*mib)
		filesystem(t, "ext4", n.image(name), 0, 16*mib)
	}
	var victims []loop
	for _, name := range []string{"parts.img", "containers.img", "volume.img", "member.img", "dos.img", "empty.img"} {
		victims = append(victims, n.disk(t, name))
	}
	system := n.disk(t, "system.img")
	n.plug(t, n.attach(t, "readonly.img", true))
	n.attach(t, "elsewhere.img", false)
	n.inside(t, `mkdir -p /run/initramfs/live && mount -o ro,noload "$1" /run/initramfs/live`, system.dev)
	n.inside(t, `mkdir -p /var/lib/containerd && mount "$1" /var/lib/containerd && echo layer >/var/lib/containerd/layer`, victims[1].dev)
	for image, want := range map[string]string{"parts.img": "gpt", "containers.img": "xfs", "volume.img": "LVM2_member", "member.img": "linux_raid_member", "dos.img": "dos"} {
		require.Contains(t, signatures(t, n.image(image)), want, image)
	}
	for part, want := range map[string]string{"p1": "ext4", "p2": "LVM2_member", "p3": "linux_raid_member"} {
		require.Contains(t, signatures(t, victims[0].dev+part), want, part)
	}
	kept := n.sums(t)

	require.NoError(t, n.wipe(t))

	for _, v := range victims {
		require.Empty(t, signatures(t, v.dev), v.image)
		require.Empty(t, signatures(t, v.image), v.image)
		out, err := exec.CommandContext(bounded(t), program(t, "sfdisk", "fdisk"), "--dump", v.image).Output()
		require.Error(t, err, "%s has no partition table: %s", v.image, out)
	}
	for _, at := range []string{"1", "17", "25"} { // where the partitions were
		out, _ := exec.CommandContext(bounded(t), "blkid", "--probe", "--offset", at+"MiB", victims[0].image).Output()
		require.Empty(t, string(out), at)
	}
	now := n.sums(t)
	for _, name := range []string{"system.img", "readonly.img", "elsewhere.img", "empty.img"} {
		require.Equal(t, kept[name], now[name], name)
	}
	require.True(t, n.armed(t))
	require.Equal(t, "itest-1\n", n.inside(t, "cat /var/lib/lifecycle/wiped")+"\n")
	mounts := n.inside(t, "cat /proc/self/mounts")
	require.Contains(t, mounts, system.dev+" ")
	require.NotContains(t, mounts, "/var/lib/containerd")

	asked := n.asked(t)
	t.Logf("\n%s", strings.Join(asked, "\n"))
	require.Subset(t, asked, []string{"systemctl disable --now kubelet.service", "systemctl disable --now containerd.service", "umount --recursive /var/lib/containerd"})
	for _, v := range victims {
		require.Equal(t, 1, count(asked, "wipefs --all "+v.dev), v.image)
		require.Equal(t, 1, count(asked, "sgdisk --zap-all "+v.dev), v.image)
	}
	synced := slices.Index(asked, "sync /var/lib/lifecycle/wiped /var/lib/lifecycle /var/lib")
	require.GreaterOrEqual(t, synced, 0)
	require.Less(t, synced, slices.IndexFunc(asked, func(s string) bool { return strings.HasPrefix(s, "wipefs --all") }), "the mark survives a reset")
	require.Less(t, slices.Index(asked, "wipefs --all "+victims[0].dev+"p1"), slices.Index(asked, "wipefs --all "+victims[0].dev), "a partition before its disk")
}

func count(all []string, what string) (n int) {
	for _, one := range all {
		if one == what {
			n++
		}
	}
	return n
}

// stored gives a node three disks with something on them: "a.img", "b.img", "c.img".
func stored(t *testing.T, n *node) []loop {
	t.Helper()
	var disks []loop
	for _, name := range []string{"a.img", "b.img", "c.img"} {
		blank(t, n.image(name), 16*mib)
		filesystem(t, "ext4", n.image(name), 0, 16*mib)
		disks = append(disks, n.disk(t, name))
	}
	return disks
}

// before is a Runner that does something before it sends a command of that name.
type before struct {
	lifecycle.Runner
	name string
	do   func()
}

func (b before) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	if cmd.Name == b.name {
		b.do()
	}
	return b.Runner.Run(ctx, node, cmd)
}

// One disk that is not as it must be, and none is touched: no byte of any image changes, nothing that erases is called, and
// the node is not armed.
func TestWipeRefusesLoopDevices(t *testing.T) {
	took(t)
	ceph := func(t *testing.T, n *node) loop {
		blank(t, n.image("osd.img"), 4*mib)
		put(t, n.image("osd.img"), 0, []byte("bluestore block device\n8a3f4d02-5bd4-4f3e-9f6e-1e2d3c4b5a69\n"))
		return n.attach(t, "osd.img", false)
	}
	for name, c := range map[string]struct {
		before func(t *testing.T, n *node, disks []loop) // the plan is made
		after  func(t *testing.T, n *node, disks []loop) // the plan was made
		last   func(t *testing.T, n *node, disks []loop) // the disks were judged, and their list is on its way
		says   string
	}{
		"mounted": {
			before: func(t *testing.T, n *node, d []loop) {
				n.inside(t, `mkdir /run/data && mount -o ro,noload "$1" /run/data`, d[1].dev)
			},
			says: "is mounted at /run/data, which does not belong to this node's installation",
		},
		"swapped on": {
			before: func(t *testing.T, n *node, _ []loop) {
				blank(t, n.image("swap.img"), 4*mib)
				output(t, program(t, "mkswap", "util-linux"), n.image("swap.img"))
				swap := n.disk(t, "swap.img")
				n.inside(t, `swapon "$1"`, swap.dev)
				t.Cleanup(func() { require.NoError(t, exec.Command(program(t, "swapoff", "mount"), swap.dev).Run()) })
			},
			says: "is mounted at [SWAP]",
		},
		"of a Ceph OSD": {
			before: func(t *testing.T, n *node, _ []loop) { n.plug(t, ceph(t, n)) },
			says:   `carries "ceph_bluestore", which is not of this node's own installation`,
		},
		"of two file systems": {
			before: func(t *testing.T, n *node, _ []loop) {
				blank(t, n.image("two.img"), 320*mib)
				filesystem(t, "xfs", n.image("two.img"), 0, 320*mib)
				super := make([]byte, 1024) // of an ext4, which stands at 1 KiB
				f, err := os.Open(n.image("a.img"))
				require.NoError(t, err)
				defer f.Close()
				_, err = f.ReadAt(super, 1024)
				require.NoError(t, err)
				put(t, n.image("two.img"), 1024, super)
				n.disk(t, "two.img")
			},
			says: `carries "ambivalent", which is not of this node's own installation`,
		},
		"unreadable": { // to blkid, such a disk is blank
			before: func(t *testing.T, n *node, _ []loop) { require.NoError(t, os.Truncate(n.image("c.img"), 0)) },
			says:   "cannot be read",
		},
		"without identity": {
			before: func(t *testing.T, n *node, d []loop) {
				n.inside(t, `rm "/run/udev/data/b$(cat "/sys/block/$1/dev")"`, filepath.Base(d[1].dev))
			},
			says: "has neither a WWN nor a serial number",
		},
		"appeared after the plan": {
			after: func(t *testing.T, n *node, _ []loop) {
				blank(t, n.image("extra.img"), 4*mib)
				n.disk(t, "extra.img")
			},
			says: "appeared since the plan was made; make a new plan",
		},
		"appeared in the last moment": {
			last: func(t *testing.T, n *node, _ []loop) {
				blank(t, n.image("extra.img"), 4*mib)
				n.disk(t, "extra.img")
			},
			says: "the disks are not as they were when they were judged",
		},
		"mounted in the last moment": {
			last: func(t *testing.T, n *node, d []loop) {
				n.inside(t, `mkdir /run/data && mount -o ro,noload "$1" /run/data`, d[1].dev)
			},
			says: "the disks are not as they were when they were judged",
		},
		"in another machine by now": {
			after: func(t *testing.T, n *node, _ []loop) {
				n.inside(t, "echo 00000000-0000-0000-0000-ac1f6bd10000 >/sys/class/dmi/id/product_uuid")
			},
			says: "DMI UUID is 00000000-0000-0000-0000-ac1f6bd10000",
		},
		"in another machine in the last moment": {
			last: func(t *testing.T, n *node, _ []loop) {
				n.inside(t, "echo x9000c0s1b0n0 >/etc/cray/xname")
			},
			says: "this machine's xname is x9000c0s1b0n0",
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := startNode(t)
			disks := stored(t, n)
			if c.before != nil {
				c.before(t, n, disks)
			}
			after := func() {
				if c.after != nil {
					c.after(t, n, disks)
				}
			}
			if c.last != nil {
				n.site.Exec = before{n.site.Exec, "ncn.wipe-start", func() { c.last(t, n, disks) }}
			}
			sums := n.sums(t)
			err := n.wipe(t, after)
			t.Log(err)
			require.Error(t, err)
			require.ErrorContains(t, err, c.says)
			now := n.sums(t)
			for name, sum := range sums {
				require.Equal(t, sum, now[name], name)
			}
			for _, call := range n.asked(t) {
				require.NotRegexp(t, `^(wipefs --all|sgdisk|umount)`, call)
			}
			require.False(t, n.armed(t))
		})
	}
}

// A drain leaves the pods of DaemonSets. Their containers sit in what containerd has mounted, also when it has ended, and
// kubelet has mounted volumes for them below its own directory, which stay when it ends. All that goes before the disks are
// erased.
func TestWipeUnderPodsOfDaemonSets(t *testing.T) {
	took(t)
	n := startNode(t)
	disks := stored(t, n)
	n.inside(t, `set -eu
mkdir -p /var/lib/containerd /var/lib/kubelet
mount "$1" /var/lib/containerd
mount "$2" /var/lib/kubelet
token=/var/lib/kubelet/pods/6f1c/volumes/kubernetes.io~projected/token
mkdir -p "$token"
mount -t tmpfs tmpfs "$token"`, disks[0].dev, disks[1].dev)
	container := start(t, t.TempDir()+"/log", program(t, "nsenter", "util-linux"), fmt.Sprintf("--mount=/proc/%d/ns/mnt", n.cmd.Process.Pid),
		"/bin/sh", "-c", "cd /var/lib/containerd && echo runs && exec sleep 300")
	soon(t, "the container runs", func() bool { return container.logged(t, "runs\n") == 1 })
	pod := fmt.Sprint(container.cmd.Process.Pid)
	require.NoError(t, os.WriteFile(n.image("pods"), []byte(pod+"\n"), 0o600))

	require.NoError(t, n.wipe(t))

	for _, d := range disks {
		require.Empty(t, signatures(t, d.dev))
	}
	asked := n.asked(t)
	require.Equal(t, []string{"systemctl disable --now kubelet.service", "crictl pods --quiet", "crictl --timeout 60s stopp " + pod,
		"systemctl disable --now containerd.service", "umount --recursive /var/lib/kubelet", "umount --recursive /var/lib/containerd"}, asked[:6])
}

// A disk that a process holds, or that is mounted where the node's own list of mounts does not reach, as in a container,
// shows nothing of it in any list. The kernel knows, and is asked about every disk before the first is written to: the
// wipe stops, says where, has erased nothing, and does not arm the node.
func TestWipeStopsAtAHeldDisk(t *testing.T) {
	took(t)
	for name, hold := range map[string]func(t *testing.T, dev string){
		"by a process": holdDevice,
		"mounted in another namespace": func(t *testing.T, dev string) {
			dir := t.TempDir()
			p := start(t, dir+"/log", program(t, "unshare", "util-linux"), "--mount", "--propagation", "private", "/bin/sh", "-c",
				`mkdir "$2/at" && mount -o ro,noload "$1" "$2/at" && echo mounted && exec sleep 300`, "sh", dev, dir)
			soon(t, "it is mounted", func() bool { return p.logged(t, "mounted\n") == 1 })
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := startNode(t)
			disks := stored(t, n)
			slices.SortFunc(disks, func(a, b loop) int { return strings.Compare(a.wwn, b.wwn) }) // as they are erased
			hold(t, disks[1].dev)
			sums := n.sums(t)
			err := n.wipe(t)
			t.Log(err)
			require.Equal(t, lifecycle.Internal, lifecycle.KindOf(err))
			require.ErrorContains(t, err, disks[1].dev+" is in use")
			require.ErrorContains(t, err, "no disk was erased")
			require.Empty(t, cmp.Diff(sums, n.sums(t)))
			require.False(t, n.armed(t))
			log := n.inside(t, `cat "/run/lifecycle/wipe/$1/state" "/run/lifecycle/wipe/$1/log"`, "itest-1")
			require.Contains(t, log, "failed "+disks[1].dev)
			require.NotContains(t, log, "erasing\n")
			require.Contains(t, log, "Device or resource busy")
			for _, call := range n.asked(t) {
				require.NotRegexp(t, `^(wipefs|sgdisk)`, call)
			}
		})
	}
}

// holdDevice opens a device for the test alone.
func holdDevice(t *testing.T, dev string) {
	t.Helper()
	held, err := syscall.Open(dev, syscall.O_RDONLY|syscall.O_EXCL, 0)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, syscall.Close(held)) })
}

// A partition of a disk is held: its disk is, too. Asking changes nothing: the partitions are there afterwards.
func TestWipeStopsAtAHeldPartition(t *testing.T) {
	took(t)
	n := startNode(t)
	stored(t, n)
	blank(t, n.image("parts.img"), 32*mib)
	gpt(t, n.image("parts.img"), 8, 8)
	parts := n.disk(t, "parts.img")
	dir := t.TempDir()
	number := n.inside(t, `cat "/sys/class/block/$1p1/dev"`, filepath.Base(parts.dev))
	major, minor, _ := strings.Cut(number, ":")
	output(t, program(t, "mknod", "coreutils"), "-m", "600", dir+"/p1", "b", major, minor)
	holdDevice(t, dir+"/p1")
	sums := n.sums(t)
	err := n.wipe(t)
	t.Log(err)
	require.ErrorContains(t, err, parts.dev+"p1 is in use")
	require.Empty(t, cmp.Diff(sums, n.sums(t)))
	require.Equal(t, parts.dev+"\n"+parts.dev+"p1\n"+parts.dev+"p2", n.inside(t, `lsblk --noheadings --list --paths --output NAME "$1"`, parts.dev))
	n.asked(t)
}

// A process takes a disk while another is being erased. The wipe stops there, says where, and does not arm the node.
func TestWipeStopsWhereADiskIsTaken(t *testing.T) {
	took(t)
	n := startNode(t)
	disks := stored(t, n)
	slices.SortFunc(disks, func(a, b loop) int { return strings.Compare(a.wwn, b.wwn) })
	require.NoError(t, os.WriteFile(n.image("hold"), nil, 0o600))
	sums := n.sums(t)
	failed := make(chan error, 1)
	go func() { failed <- n.wipe(t) }()
	soon(t, "the erasing has begun", func() bool {
		text, _ := os.ReadFile(n.image("asked"))
		return strings.Contains(string(text), "sgdisk")
	})
	holdDevice(t, disks[1].dev)
	require.NoError(t, os.Remove(n.image("hold")))
	err := waitForError(t, bounded(t), failed)
	require.Equal(t, lifecycle.Internal, lifecycle.KindOf(err))
	require.ErrorContains(t, err, disks[1].dev+" is not erased")
	now := n.sums(t)
	require.NotEqual(t, sums[filepath.Base(disks[0].image)], now[filepath.Base(disks[0].image)])
	for _, d := range disks[1:] {
		require.Equal(t, sums[filepath.Base(d.image)], now[filepath.Base(d.image)])
	}
	require.False(t, n.armed(t))
	log := n.inside(t, `cat "/run/lifecycle/wipe/$1/state" "/run/lifecycle/wipe/$1/log"`, "itest-1")
	require.Contains(t, log, "erased "+disks[0].dev+"\nfailed "+disks[1].dev)
	require.Contains(t, log, "Device or resource busy")
	n.asked(t)
}

// The kernel gives the disks other names after the plan was made, and the disk that the system runs from gets that of one
// that is to be erased. They are known by what does not change.
func TestWipeFollowsRenamedDisks(t *testing.T) {
	took(t)
	n := startNode(t)
	disks := stored(t, n)
	boot := func() {
		n.inside(t, `mkdir -p /run/initramfs/live && mount -o ro,noload "$1" /run/initramfs/live`, disks[2].dev)
	}
	boot()
	sums := n.sums(t)
	require.NoError(t, n.wipe(t, func() {
		n.inside(t, "umount /run/initramfs/live")
		was := []string{disks[0].dev, disks[1].dev, disks[2].dev}
		for _, d := range disks {
			detachLoop(t, d.dev, d.image)
		}
		n.loops = nil
		for i, dev := range []string{was[1], was[2], was[0]} {
			disks[i].dev = dev
			output(t, program(t, "losetup", "mount"), "--partscan", dev, disks[i].image)
			n.loops = append(n.loops, disks[i])
			n.plug(t, disks[i])
		}
		boot()
	}))
	require.Equal(t, sums["c.img"], n.sums(t)["c.img"])
	for _, d := range disks[:2] {
		require.Empty(t, signatures(t, d.image))
	}
	for _, call := range n.asked(t) {
		require.NotContains(t, call, disks[2].dev)
	}
}

// lsblk's FSTYPE is udev's memory, and empty for a formatted disk that udev has not seen. What is on a disk is probed, so
// that what is not this node's is found all the same.
func TestDisksAreProbed(t *testing.T) {
	took(t)
	n := startNode(t)
	disks := stored(t, n)
	require.Empty(t, n.inside(t, `lsblk --noheadings --output FSTYPE "$1"`, disks[0].dev))
	require.Contains(t, string(run(t, n.exec, n.sshd, script(t, "ncn.disks")).Stdout), "\nsignature "+disks[0].dev+" ext4\n")
}

// A second wipe of the same run on the same boot does nothing, whatever is on the disks by then (I5). Another run is
// another wipe.
func TestWipeOnce(t *testing.T) {
	took(t)
	n := startNode(t)
	disks := stored(t, n)
	require.NoError(t, n.wipe(t))
	require.Len(t, slices.DeleteFunc(n.asked(t), func(s string) bool { return !strings.HasPrefix(s, "wipefs --all") }), 3)
	for _, d := range disks {
		require.Empty(t, signatures(t, d.dev))
		lvmMember(t, d.image, 0)
	}
	sums := n.sums(t)

	n.runs--
	require.NoError(t, n.wipe(t))
	require.Empty(t, n.asked(t))
	require.Empty(t, cmp.Diff(sums, n.sums(t)))

	require.NoError(t, n.wipe(t))
	for _, d := range disks {
		require.Empty(t, signatures(t, d.dev))
	}
	n.asked(t)
}

// The connection is cut while the disks are being erased, and the server killed and started again: the erasing goes on, its
// end is seen, and each disk is erased once (I5, I9).
func TestWipeBehindACutConnection(t *testing.T) {
	took(t)
	n := startNode(t)
	disks := stored(t, n)
	require.NoError(t, os.WriteFile(n.image("hold"), nil, 0o600))
	failed := make(chan error, 1)
	go func() { failed <- n.wipe(t) }()
	soon(t, "the erasing has begun", func() bool {
		text, _ := os.ReadFile(n.image("asked"))
		return strings.Contains(string(text), "sgdisk")
	})
	for range 3 {
		accepted := n.accepted(t)
		for _, pid := range n.children(t) {
			n.kill(t, pid)
		}
		soon(t, "the driver is back, and looks", func() bool { return n.accepted(t) > accepted })
	}
	require.Empty(t, failed)
	require.NoError(t, os.Remove(n.image("hold")))
	require.NoError(t, waitForError(t, bounded(t), failed))
	asked := n.asked(t)
	for _, d := range disks {
		require.Empty(t, signatures(t, d.dev))
		require.Equal(t, 1, count(asked, "wipefs --all "+d.dev))
	}
	require.True(t, n.armed(t))
}

// Before anything else: what a node that is played here can reach is what it was shown.
func TestNodeSeesOnlyItsDisks(t *testing.T) {
	took(t)
	n := startNode(t)
	blank(t, n.image("mine.img"), 8*mib)
	gpt(t, n.image("mine.img"), 2)
	blank(t, n.image("other.img"), 8*mib)
	mine := n.disk(t, "mine.img")
	n.attach(t, "other.img", false)
	require.Equal(t, mine.dev+"\n"+mine.dev+"p1", n.inside(t, "find /dev -type b | sort"))
	out := string(run(t, n.exec, n.sshd, script(t, "ncn.disks")).Stdout)
	require.Contains(t, out, mine.wwn)
	require.Contains(t, out, "\nsignature "+mine.dev+" gpt\n")
	require.Equal(t, 2, strings.Count(out, `"name"`))
	which := lifecycle.Command{Name: "which", Script: `set -eu
for name in wipefs sgdisk umount vgchange vgremove mdadm lsblk systemctl; do command -v "$name"; done | sed 's,/[^/]*$,,' | sort -u`}
	require.Equal(t, filepath.Dir(n.images)+"/bin\n", string(run(t, n.exec, n.sshd, which).Stdout))
	require.NoFileExists(t, "/etc/cray/xname", "what the node has stays its own")
}

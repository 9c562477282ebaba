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

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
)

const mib = 1 << 20

// isArmed reports whether the node erases itself at its next boot.
func (n *node) isArmed(t *testing.T) bool {
	t.Helper()
	entry, err := n.cluster.Node(testContext(t), "ncn-w001")
	require.NoError(t, err)
	e, err := n.cluster.BSS().Get(testContext(t), entry.XName)
	require.NoError(t, err)
	return bss.IsDiskWipeArmed(e)
}

// createMixedImages creates the disk images of TestWipeLoopDevices.
func createMixedImages(t *testing.T, n *node) {
	t.Helper()
	createSparseFile(t, n.imagePath("parts.img"), 64*mib)
	createGPT(t, n.imagePath("parts.img"), 16, 8, 8)
	createFilesystem(t, "ext4", n.imagePath("parts.img"), 1*mib, 16*mib)
	writeLVMLabel(t, n.imagePath("parts.img"), 17*mib)
	writeMDSuperblock(t, n.imagePath("parts.img"), 25*mib)

	createSparseFile(t, n.imagePath("containers.img"), 320*mib)
	createFilesystem(t, "xfs", n.imagePath("containers.img"), 0, 320*mib)

	createSparseFile(t, n.imagePath("volume.img"), 4*mib)
	writeLVMLabel(t, n.imagePath("volume.img"), 0)

	createSparseFile(t, n.imagePath("member.img"), 4*mib)
	writeMDSuperblock(t, n.imagePath("member.img"), 0)

	createSparseFile(t, n.imagePath("dos.img"), 8*mib)
	// An MBR with one partition of 1 MiB, at 1 MiB.
	writeToImage(t, n.imagePath("dos.img"), 446,
		[]byte("\x00\x00\x00\x00\x83\x00\x00\x00\x00\x08\x00\x00\x00\x08\x00\x00"))
	writeToImage(t, n.imagePath("dos.img"), 510, []byte("\x55\xaa"))

	createSparseFile(t, n.imagePath("empty.img"), 4*mib)
	for _, name := range []string{"system.img", "readonly.img", "elsewhere.img"} {
		createSparseFile(t, n.imagePath(name), 16*mib)
		createFilesystem(t, "ext4", n.imagePath(name), 0, 16*mib)
	}
}

// ncn.Wipe removes GPT and DOS partition tables, file systems, LVM labels and RAID superblocks with
// the real tools, even from containerd's mounted disk. It does not touch the system disk, a
// read-only disk, or a device that the node does not have.
func TestWipeLoopDevices(t *testing.T) {
	logDuration(t)
	n := startNode(t)
	createMixedImages(t, n)

	var victims []loop
	for _, name := range []string{"parts.img", "containers.img", "volume.img", "member.img", "dos.img", "empty.img"} {
		victims = append(victims, n.addDisk(t, name))
	}
	system := n.addDisk(t, "system.img")
	n.plugDisk(t, n.attachImage(t, "readonly.img", "--read-only"))
	n.attachImage(t, "elsewhere.img")
	n.runInNamespace(t, `mkdir -p /run/initramfs/live && mount -o ro,noload "$1" /run/initramfs/live`, system.dev)
	n.runInNamespace(t,
		`mkdir -p /var/lib/containerd && mount "$1" /var/lib/containerd && echo layer >/var/lib/containerd/layer`,
		victims[1].dev)

	signatures := map[string]string{
		"parts.img": "gpt", "containers.img": "xfs", "volume.img": "LVM2_member", "member.img": "linux_raid_member",
		"dos.img": "dos",
	}
	for image, want := range signatures {
		require.Contains(t, readSignatures(t, n.imagePath(image)), want, image)
	}
	for part, want := range map[string]string{"p1": "ext4", "p2": "LVM2_member", "p3": "linux_raid_member"} {
		require.Contains(t, readSignatures(t, victims[0].dev+part), want, part)
	}
	kept := n.imageChecksums(t)

	require.NoError(t, n.runWipe(t))

	for _, v := range victims {
		require.Empty(t, readSignatures(t, v.dev), v.image)
		require.Empty(t, readSignatures(t, v.image), v.image)
		out, err := exec.CommandContext(testContext(t), findProgram(t, "sfdisk", "fdisk"), "--dump", v.image).Output()
		require.Error(t, err, "%s has no partition table: %s", v.image, out)
	}
	for _, at := range []string{"1", "17", "25"} { // where the partitions were
		out, _ := exec.CommandContext(testContext(t), "blkid", "--probe", "--offset", at+"MiB",
			victims[0].image).Output()
		require.Empty(t, string(out), at)
	}

	now := n.imageChecksums(t)
	for _, name := range []string{"system.img", "readonly.img", "elsewhere.img", "empty.img"} {
		require.Equal(t, kept[name], now[name], name)
	}

	require.True(t, n.isArmed(t))
	require.Equal(t, firstRun+"\n", n.runInNamespace(t, "cat /var/lib/lifecycle/wiped")+"\n")
	mounts := n.runInNamespace(t, "cat /proc/self/mounts")
	require.Contains(t, mounts, system.dev+" ")
	require.NotContains(t, mounts, "/var/lib/containerd")

	calls := n.readGuardLog(t)
	t.Logf("\n%s", strings.Join(calls, "\n"))
	require.Subset(t, calls, []string{
		"systemctl disable --now kubelet.service", "systemctl disable --now containerd.service",
		"umount --recursive /var/lib/containerd",
	})
	for _, v := range victims {
		require.Equal(t, 1, countEqual(calls, "wipefs --all "+v.dev), v.image)
		require.Equal(t, 1, countEqual(calls, "sgdisk --zap-all "+v.dev), v.image)
	}

	synced := slices.Index(calls, "sync -d /var/lib/lifecycle/wiped /var/lib/lifecycle /var/lib")
	require.GreaterOrEqual(t, synced, 0)
	require.Less(t, synced, slices.IndexFunc(calls, func(s string) bool {
		return strings.HasPrefix(s, "wipefs --all")
	}), "the mark survives a reset")
	require.Less(t, slices.Index(calls, "wipefs --all "+victims[0].dev+"p1"),
		slices.Index(calls, "wipefs --all "+victims[0].dev), "a partition before its disk")
}

func countEqual(all []string, what string) (n int) {
	for _, one := range all {
		if one == what {
			n++
		}
	}
	return n
}

// waitUntilErasing waits for the first call of sgdisk, which blocks while the file "hold" exists.
func (n *node) waitUntilErasing(t *testing.T) {
	t.Helper()
	waitUntil(t, "the erasing has begun", func() bool {
		text, _ := os.ReadFile(n.imagePath("asked"))
		return strings.Contains(string(text), "sgdisk")
	})
}

// addDisksWithData gives a node three disks with ext4 on them: a.img, b.img and c.img.
func addDisksWithData(t *testing.T, n *node) []loop {
	t.Helper()
	var disks []loop
	for _, name := range []string{"a.img", "b.img", "c.img"} {
		createSparseFile(t, n.imagePath(name), 16*mib)
		createFilesystem(t, "ext4", n.imagePath(name), 0, 16*mib)
		disks = append(disks, n.addDisk(t, name))
	}
	return disks
}

// hookRunner calls do before it sends a command with the given name.
type hookRunner struct {
	lifecycle.Runner
	name string
	do   func()
}

func (r hookRunner) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	if cmd.Name == r.name {
		r.do()
	}
	return r.Runner.Run(ctx, node, cmd)
}

// A single unexpected disk stops the whole wipe: no image changes, no destructive program runs, and
// the node is not armed.
func TestWipeRefusesLoopDevices(t *testing.T) {
	logDuration(t)
	ceph := func(t *testing.T, n *node) loop {
		createSparseFile(t, n.imagePath("osd.img"), 4*mib)
		writeToImage(t, n.imagePath("osd.img"), 0,
			[]byte("bluestore block device\n8a3f4d02-5bd4-4f3e-9f6e-1e2d3c4b5a69\n"))
		return n.attachImage(t, "osd.img")
	}

	tests := map[string]struct {
		before  func(t *testing.T, n *node, disks []loop) // runs before planning
		after   func(t *testing.T, n *node, disks []loop) // runs after planning
		last    func(t *testing.T, n *node, disks []loop) // runs just before the wipe command is sent
		wantErr string
	}{
		"mounted": {
			before: func(t *testing.T, n *node, d []loop) {
				n.runInNamespace(t, `mkdir /run/data && mount -o ro,noload "$1" /run/data`, d[1].dev)
			},
			wantErr: "is mounted at /run/data, which does not belong to this node's installation",
		},
		"swapped on": {
			before: func(t *testing.T, n *node, _ []loop) {
				createSparseFile(t, n.imagePath(swapImage), 4*mib)
				commandOutput(t, findProgram(t, "mkswap", "util-linux"), n.imagePath(swapImage))
				swap := n.addDisk(t, swapImage)
				n.runInNamespace(t, `swapon "$1"`, swap.dev)
				t.Cleanup(func() {
					require.NoError(t, exec.Command(findProgram(t, "swapoff", "mount"), swap.dev).Run())
				})
			},
			wantErr: "is mounted at [SWAP]",
		},
		"of a Ceph OSD": {
			before:  func(t *testing.T, n *node, _ []loop) { n.plugDisk(t, ceph(t, n)) },
			wantErr: `carries "ceph_bluestore", which does not belong to this node's own installation`,
		},
		"of two file systems": {
			before: func(t *testing.T, n *node, _ []loop) {
				createSparseFile(t, n.imagePath("two.img"), 320*mib)
				createFilesystem(t, "xfs", n.imagePath("two.img"), 0, 320*mib)
				super := make([]byte, 1024) // the ext4 superblock, which is at 1 KiB
				f, err := os.Open(n.imagePath("a.img"))
				require.NoError(t, err)
				defer f.Close()
				_, err = f.ReadAt(super, 1024)
				require.NoError(t, err)
				writeToImage(t, n.imagePath("two.img"), 1024, super)
				n.addDisk(t, "two.img")
			},
			wantErr: `carries "ambivalent", which does not belong to this node's own installation`,
		},
		"unreadable": { // to blkid, such a disk is blank
			before:  func(t *testing.T, n *node, _ []loop) { require.NoError(t, os.Truncate(n.imagePath("c.img"), 0)) },
			wantErr: "cannot be read",
		},
		"without identity": {
			before: func(t *testing.T, n *node, d []loop) {
				n.runInNamespace(t, `rm "/run/udev/data/b$(cat "/sys/block/$1/dev")"`, filepath.Base(d[1].dev))
			},
			wantErr: "has neither a WWN nor a serial number",
		},
		"appeared after the plan": {
			after: func(t *testing.T, n *node, _ []loop) {
				createSparseFile(t, n.imagePath("extra.img"), 4*mib)
				n.addDisk(t, "extra.img")
			},
			wantErr: "appeared since the plan was made; make a new plan",
		},
		"appeared in the last moment": {
			last: func(t *testing.T, n *node, _ []loop) {
				createSparseFile(t, n.imagePath("extra.img"), 4*mib)
				n.addDisk(t, "extra.img")
			},
			wantErr: "the disks are not as they were when they were judged",
		},
		"mounted in the last moment": {
			last: func(t *testing.T, n *node, d []loop) {
				n.runInNamespace(t, `mkdir /run/data && mount -o ro,noload "$1" /run/data`, d[1].dev)
			},
			wantErr: "the disks are not as they were when they were judged",
		},
		"in another machine by now": {
			after: func(t *testing.T, n *node, _ []loop) {
				n.runInNamespace(t, "echo 00000000-0000-0000-0000-ac1f6bd10000 >/sys/class/dmi/id/product_uuid")
			},
			wantErr: "DMI UUID is 00000000-0000-0000-0000-ac1f6bd10000",
		},
		"in another machine in the last moment": {
			last: func(t *testing.T, n *node, _ []loop) {
				n.runInNamespace(t, "echo x9000c0s1b0n0 >/etc/cray/xname")
			},
			wantErr: "this machine's xname is x9000c0s1b0n0",
		},
	}
	for name, c := range tests {
		t.Run(name, func(t *testing.T) {
			n := startNode(t)
			disks := addDisksWithData(t, n)
			if c.before != nil {
				c.before(t, n, disks)
			}
			after := func() {
				if c.after != nil {
					c.after(t, n, disks)
				}
			}
			if c.last != nil {
				n.site.Exec = hookRunner{n.site.Exec, "ncn.wipe-start", func() { c.last(t, n, disks) }}
			}
			sums := n.imageChecksums(t)

			err := n.runWipe(t, after)
			t.Log(err)

			require.Error(t, err)
			require.ErrorContains(t, err, c.wantErr)
			now := n.imageChecksums(t)
			for name, sum := range sums {
				require.Equal(t, sum, now[name], name)
			}
			for _, call := range n.readGuardLog(t) {
				require.NotRegexp(t, `^(wipefs --all|sgdisk|umount)`, call)
			}
			require.False(t, n.isArmed(t))
		})
	}
}

// DaemonSet pods survive a drain. Their containers keep containerd's disk busy, and their volumes
// stay mounted below the kubelet's directory. The wipe stops and unmounts them before erasing.
func TestWipeUnderPodsOfDaemonSets(t *testing.T) {
	logDuration(t)
	n := startNode(t)
	disks := addDisksWithData(t, n)
	n.runInNamespace(t, `set -eu
mkdir -p /var/lib/containerd /var/lib/kubelet
mount "$1" /var/lib/containerd
mount "$2" /var/lib/kubelet
token=/var/lib/kubelet/pods/6f1c/volumes/kubernetes.io~projected/token
mkdir -p "$token"
mount -t tmpfs tmpfs "$token"`, disks[0].dev, disks[1].dev)

	container := startProcess(t, t.TempDir()+"/log", findProgram(t, "nsenter", "util-linux"),
		fmt.Sprintf("--mount=/proc/%d/ns/mnt", n.cmd.Process.Pid),
		"/bin/sh", "-c", "cd /var/lib/containerd && echo runs && exec sleep 300")
	waitUntil(t, "the container runs", func() bool { return container.countInLog(t, "runs\n") == 1 })
	pod := fmt.Sprint(container.cmd.Process.Pid)
	require.NoError(t, os.WriteFile(n.imagePath("pods"), []byte(pod+"\n"), 0o600))

	require.NoError(t, n.runWipe(t))

	for _, d := range disks {
		require.Empty(t, readSignatures(t, d.dev))
	}
	wantFirst := []string{
		"systemctl disable --now kubelet.service",
		"crictl pods --quiet",
		"crictl --timeout 60s stopp " + pod,
		"systemctl disable --now containerd.service",
		"umount --recursive /var/lib/kubelet",
		"umount --recursive /var/lib/containerd",
	}
	require.Equal(t, wantFirst, n.readGuardLog(t)[:len(wantFirst)])
}

// No listing shows that a disk is held by a process or mounted in another namespace. The wipe
// therefore opens every disk exclusively before its first write, and stops if one is busy.
func TestWipeStopsAtAHeldDisk(t *testing.T) {
	logDuration(t)
	tests := map[string]func(t *testing.T, dev string){
		"by a process": holdDevice,
		"mounted in another namespace": func(t *testing.T, dev string) {
			dir := t.TempDir()
			p := startProcess(t, dir+"/log", findProgram(t, "unshare", "util-linux"), "--mount", "--propagation",
				"private", "/bin/sh", "-c",
				`mkdir "$2/at" && mount -o ro,noload "$1" "$2/at" && echo mounted && exec sleep 300`, "sh", dev, dir)
			waitUntil(t, "it is mounted", func() bool { return p.countInLog(t, "mounted\n") == 1 })
		},
	}
	for name, hold := range tests {
		t.Run(name, func(t *testing.T) {
			n := startNode(t)
			disks := addDisksWithData(t, n)
			slices.SortFunc(disks, func(a, b loop) int { return strings.Compare(a.wwn, b.wwn) }) // as they are erased
			hold(t, disks[1].dev)
			sums := n.imageChecksums(t)

			err := n.runWipe(t)
			t.Log(err)

			require.Equal(t, lifecycle.Internal, lifecycle.KindOf(err))
			require.ErrorContains(t, err, disks[1].dev+" is in use")
			require.ErrorContains(t, err, "no disk was erased")
			require.Empty(t, cmp.Diff(sums, n.imageChecksums(t)))
			require.False(t, n.isArmed(t))

			log := n.runInNamespace(t, `cat "/run/lifecycle/wipe/$1/state" "/run/lifecycle/wipe/$1/log"`, firstRun)
			require.Contains(t, log, "failed "+disks[1].dev)
			require.NotContains(t, log, "erasing\n")
			require.Contains(t, log, "Device or resource busy")
			for _, call := range n.readGuardLog(t) {
				require.NotRegexp(t, `^(wipefs|sgdisk)`, call)
			}
		})
	}
}

// holdDevice opens a device exclusively until the test ends.
func holdDevice(t *testing.T, dev string) {
	t.Helper()
	held, err := syscall.Open(dev, syscall.O_RDONLY|syscall.O_EXCL, 0)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, syscall.Close(held)) })
}

// A busy partition also stops the wipe, and the check leaves all partitions in place.
func TestWipeStopsAtAHeldPartition(t *testing.T) {
	logDuration(t)
	n := startNode(t)
	addDisksWithData(t, n)
	createSparseFile(t, n.imagePath("parts.img"), 32*mib)
	createGPT(t, n.imagePath("parts.img"), 8, 8)
	parts := n.addDisk(t, "parts.img")

	dir := t.TempDir()
	number := n.runInNamespace(t, `cat "/sys/class/block/$1p1/dev"`, filepath.Base(parts.dev))
	major, minor, _ := strings.Cut(number, ":")
	commandOutput(t, findProgram(t, "mknod", "coreutils"), "-m", "600", dir+"/p1", "b", major, minor)
	holdDevice(t, dir+"/p1")
	sums := n.imageChecksums(t)

	err := n.runWipe(t)
	t.Log(err)

	require.ErrorContains(t, err, parts.dev+"p1 is in use")
	require.Empty(t, cmp.Diff(sums, n.imageChecksums(t)))
	require.Equal(t, parts.dev+"\n"+parts.dev+"p1\n"+parts.dev+"p2",
		n.runInNamespace(t, `lsblk --noheadings --list --paths --output NAME "$1"`, parts.dev))
	n.readGuardLog(t)
}

// A process takes a disk while another is being erased. The wipe stops there, says where, and does
// not arm the node.
func TestWipeStopsWhereADiskIsTaken(t *testing.T) {
	logDuration(t)
	n := startNode(t)
	disks := addDisksWithData(t, n)
	slices.SortFunc(disks, func(a, b loop) int { return strings.Compare(a.wwn, b.wwn) })
	require.NoError(t, os.WriteFile(n.imagePath("hold"), nil, 0o600))
	sums := n.imageChecksums(t)

	failed := make(chan error, 1)
	go func() { failed <- n.runWipe(t) }()
	n.waitUntilErasing(t)
	holdDevice(t, disks[1].dev)
	require.NoError(t, os.Remove(n.imagePath("hold")))
	err := waitForError(t, testContext(t), failed)

	require.Equal(t, lifecycle.Internal, lifecycle.KindOf(err))
	require.ErrorContains(t, err, disks[1].dev+" is not erased")
	now := n.imageChecksums(t)
	require.NotEqual(t, sums[filepath.Base(disks[0].image)], now[filepath.Base(disks[0].image)])
	for _, d := range disks[1:] {
		require.Equal(t, sums[filepath.Base(d.image)], now[filepath.Base(d.image)])
	}
	require.False(t, n.isArmed(t))

	log := n.runInNamespace(t, `cat "/run/lifecycle/wipe/$1/state" "/run/lifecycle/wipe/$1/log"`, firstRun)
	require.Contains(t, log, "erased "+disks[0].dev+"\nfailed "+disks[1].dev)
	require.Contains(t, log, "Device or resource busy")
	n.readGuardLog(t)
}

// The disks are renamed after planning, and the system disk gets the name of a disk that is to be
// erased. The wipe identifies disks by WWN, so it still erases the right ones.
func TestWipeFollowsRenamedDisks(t *testing.T) {
	logDuration(t)
	n := startNode(t)
	disks := addDisksWithData(t, n)
	boot := func() {
		n.runInNamespace(t, `mkdir -p /run/initramfs/live && mount -o ro,noload "$1" /run/initramfs/live`, disks[2].dev)
	}
	boot()
	sums := n.imageChecksums(t)

	require.NoError(t, n.runWipe(t, func() {
		n.runInNamespace(t, "umount /run/initramfs/live")
		was := []string{disks[0].dev, disks[1].dev, disks[2].dev}
		for _, d := range disks {
			detachLoop(t, d.dev, d.image)
		}
		n.loops = nil
		for i, dev := range []string{was[1], was[2], was[0]} {
			disks[i].dev = dev
			commandOutput(t, findProgram(t, "losetup", "mount"), "--partscan", dev, disks[i].image)
			n.loops = append(n.loops, disks[i])
			n.plugDisk(t, disks[i])
		}
		boot()
	}))

	require.Equal(t, sums["c.img"], n.imageChecksums(t)["c.img"])
	for _, d := range disks[:2] {
		require.Empty(t, readSignatures(t, d.image))
	}
	for _, call := range n.readGuardLog(t) {
		require.NotContains(t, call, disks[2].dev)
	}
}

// lsblk's FSTYPE comes from udev, and is empty for a disk that udev has not seen. The wipe
// probes each disk, and so finds foreign data anyway.
func TestDisksAreProbed(t *testing.T) {
	logDuration(t)
	n := startNode(t)
	disks := addDisksWithData(t, n)

	require.Empty(t, n.runInNamespace(t, `lsblk --noheadings --output FSTYPE "$1"`, disks[0].dev))
	require.Contains(t, string(mustRun(t, n.exec, n.sshd, scriptCommand(t, "ncn.disks")).Stdout),
		"\nsignature "+disks[0].dev+" ext4\n")
}

// A second wipe of the same run on the same boot does nothing, whatever is on the disks by then
// (I5). Another run is another wipe.
func TestWipeOnce(t *testing.T) {
	logDuration(t)
	n := startNode(t)
	disks := addDisksWithData(t, n)

	require.NoError(t, n.runWipe(t))
	require.Len(t, slices.DeleteFunc(n.readGuardLog(t), func(s string) bool {
		return !strings.HasPrefix(s, "wipefs --all")
	}), 3)
	for _, d := range disks {
		require.Empty(t, readSignatures(t, d.dev))
		writeLVMLabel(t, d.image, 0)
	}
	sums := n.imageChecksums(t)

	n.runs-- // reuses the run ID
	require.ErrorIs(t, n.runWipe(t), lifecycle.Precondition, "the store knows that this run has been granted before")

	permits, err := n.site.Backups.List(t.Context(), "ncn-permits/")
	require.NoError(t, err)
	for _, p := range permits { // leaves only the mark on the node
		require.NoError(t, n.site.Backups.Delete(t.Context(), p.Key))
	}
	n.runs--
	require.NoError(t, n.runWipe(t))
	require.Empty(t, n.readGuardLog(t))
	require.Empty(t, cmp.Diff(sums, n.imageChecksums(t)))

	require.NoError(t, n.runWipe(t))
	for _, d := range disks {
		require.Empty(t, readSignatures(t, d.dev))
	}
	n.readGuardLog(t)
}

// The connection is cut three times while the disks are being erased. The wipe continues on the
// node, the owner sees it finish, and each disk is erased once (I5, I9).
func TestWipeBehindACutConnection(t *testing.T) {
	logDuration(t)
	n := startNode(t)
	disks := addDisksWithData(t, n)
	require.NoError(t, os.WriteFile(n.imagePath("hold"), nil, 0o600))

	failed := make(chan error, 1)
	go func() { failed <- n.runWipe(t) }()
	n.waitUntilErasing(t)

	for range 3 {
		accepted := n.countLogins(t)
		n.killConnections(t)
		waitUntil(t, "the owner has reconnected", func() bool { return n.countLogins(t) > accepted })
	}
	require.Empty(t, failed)

	require.NoError(t, os.Remove(n.imagePath("hold")))
	require.NoError(t, waitForError(t, testContext(t), failed))

	calls := n.readGuardLog(t)
	for _, d := range disks {
		require.Empty(t, readSignatures(t, d.dev))
		require.Equal(t, 1, countEqual(calls, "wipefs --all "+d.dev))
	}
	require.True(t, n.isArmed(t))
}

// The other wipe tests are safe only if the simulated node cannot reach this machine's disks.
func TestNodeSeesOnlyItsDisks(t *testing.T) {
	logDuration(t)
	n := startNode(t)
	createSparseFile(t, n.imagePath("mine.img"), 8*mib)
	createGPT(t, n.imagePath("mine.img"), 2)
	createSparseFile(t, n.imagePath("other.img"), 8*mib)
	mine := n.addDisk(t, "mine.img")
	n.attachImage(t, "other.img")

	require.Equal(t, mine.dev+"\n"+mine.dev+"p1", n.runInNamespace(t, "find /dev -type b | sort"))
	out := string(mustRun(t, n.exec, n.sshd, scriptCommand(t, "ncn.disks")).Stdout)
	require.Contains(t, out, mine.wwn)
	require.Contains(t, out, "\nsignature "+mine.dev+" gpt\n")
	require.Equal(t, 2, strings.Count(out, `"name"`))

	which := lifecycle.Command{Name: "which", Script: `set -eu
for name in wipefs sgdisk umount vgchange vgremove mdadm lsblk systemctl; do command -v "$name"; done | sed 's,/[^/]*$,,' | sort -u`}
	require.Equal(t, filepath.Dir(n.images)+"/bin\n", string(mustRun(t, n.exec, n.sshd, which).Stdout))
	require.NoFileExists(t, "/etc/cray/xname", "the node's files stay in its namespace")
}

// An empty mark would make the intact node look wiped.
func TestWipeOnAFullRootNamesTheCauseAndLeavesNoMark(t *testing.T) {
	logDuration(t)
	n := startNode(t)
	addDisksWithData(t, n)
	n.runInNamespace(t, `mkdir -p "$1" && mount -t tmpfs -o size=4k full "$1" && head -c 4096 /dev/zero >"$1/log"`,
		"/var/lib/lifecycle")
	before := n.imageChecksums(t)

	err := n.runWipe(t)

	require.Equal(t, before, n.imageChecksums(t))
	require.NotContains(t, n.runInNamespace(t, "ls /var/lib/lifecycle"), "wiped")
	require.ErrorContains(t, err, "full or read-only")
}

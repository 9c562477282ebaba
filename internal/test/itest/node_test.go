package itest_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// createSparseFile makes a sparse file of that many bytes.
func createSparseFile(t *testing.T, image string, size int64) {
	t.Helper()
	require.NoError(t, os.WriteFile(image, nil, 0o600))
	require.NoError(t, os.Truncate(image, size))
}

// writeToImage writes bytes into an image.
func writeToImage(t *testing.T, image string, at int64, data []byte) {
	t.Helper()
	f, err := os.OpenFile(image, os.O_WRONLY, 0)
	require.NoError(t, err)
	_, err = f.WriteAt(data, at)
	require.NoError(t, err)
	require.NoError(t, f.Close())
}

// createGPT gives an image a partition table with partitions of that many MiB each, after the first
// MiB.
func createGPT(t *testing.T, image string, sizes ...int) {
	t.Helper()
	var lines strings.Builder
	lines.WriteString("label: gpt\n")
	for _, size := range sizes {
		fmt.Fprintf(&lines, "size=%dMiB\n", size)
	}
	cmd := exec.CommandContext(testContext(t), findProgram(t, "sfdisk", "fdisk"), "--quiet", image)
	cmd.Stdin = strings.NewReader(lines.String())
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// createFilesystem makes an image into one, or writes one into it that is as large as size.
func createFilesystem(t *testing.T, kind, image string, at, size int64) {
	t.Helper()
	single := filepath.Join(t.TempDir(), kind)
	createSparseFile(t, single, size)
	switch kind {
	case "ext4": // nothing is left to be written later, by the kernel
		commandOutput(t, findProgram(t, "mkfs.ext4", "e2fsprogs"), "-q", "-F", "-L", "CONLIB", "-E",
			"lazy_itable_init=0,lazy_journal_init=0", single)
	case "xfs":
		commandOutput(t, findProgram(t, "mkfs.xfs", "xfsprogs"), "-q", "-L", "CONLIB", single)
	default:
		t.Fatalf("no file system %s", kind)
	}
	f, err := os.Open(single)
	require.NoError(t, err)
	defer f.Close()
	buf := make([]byte, 1<<20)
	for from := int64(0); from < size; from += int64(len(buf)) {
		n, err := io.ReadFull(f, buf)
		require.NoError(t, err)
		if bytes.IndexFunc(buf[:n], func(r rune) bool { return r != 0 }) >= 0 { // what is sparse stays sparse
			writeToImage(t, image, at+from, buf[:n])
		}
	}
}

// writeLVMLabel writes the label of an LVM2 physical volume (lib/format_text/layout.h,
// "label_header" in lib/label/label.h). The kernel here may have no device mapper, so that LVM
// itself cannot make one.
func writeLVMLabel(t *testing.T, image string, at int64) {
	t.Helper()
	label := make([]byte, 512) // the second sector
	copy(label, "LABELONE")
	binary.LittleEndian.PutUint64(label[8:], 1)   // sector number
	binary.LittleEndian.PutUint32(label[20:], 32) // offset of what follows
	copy(label[24:], "LVM2 001")
	copy(label[32:], "itestAAAABBBBCCCCDDDDEEEEFFFFGGG")
	// LVM's checksum is CRC-32 that starts at 0xf597a6cf and is not inverted at the end, of
	// everything after itself.
	sum := ^crc32.Update(^uint32(0xf597a6cf), crc32.IEEETable, label[20:])
	binary.LittleEndian.PutUint32(label[16:], sum)
	writeToImage(t, image, at+512, label)
}

// writeMDSuperblock writes the superblock of a member of an MD array, version 1.2 (struct
// mdp_superblock_1 of the kernel's include/uapi/linux/raid/md_p.h).
func writeMDSuperblock(t *testing.T, image string, at int64) {
	t.Helper()
	sb := make([]byte, 256+2)
	binary.LittleEndian.PutUint32(sb[0:], 0xa92b4efc) // magic
	binary.LittleEndian.PutUint32(sb[4:], 1)          // major version
	copy(sb[16:32], "itest-set-uuid--")
	copy(sb[32:64], "any:AUX")
	binary.LittleEndian.PutUint32(sb[72:], 1)     // level
	binary.LittleEndian.PutUint64(sb[80:], 2048)  // size
	binary.LittleEndian.PutUint32(sb[92:], 1)     // disks
	binary.LittleEndian.PutUint64(sb[128:], 2048) // data offset
	binary.LittleEndian.PutUint64(sb[136:], 2048) // data size
	binary.LittleEndian.PutUint64(sb[144:], 8)    // super_offset: this superblock is at sector 8
	binary.LittleEndian.PutUint32(sb[220:], 1)    // max_dev
	var sum uint64
	for i := 0; i+4 <= len(sb); i += 4 {
		sum += uint64(binary.LittleEndian.Uint32(sb[i:]))
	}
	sum += uint64(binary.LittleEndian.Uint16(sb[256:]))
	binary.LittleEndian.PutUint32(sb[216:], uint32(sum)+uint32(sum>>32))
	writeToImage(t, image, at+4096, sb)
}

// requireLoopDevices skips a test, by name, on a machine whose kernel gives no loop devices or
// mount namespaces: in a container, say.
func requireLoopDevices(t *testing.T) {
	t.Helper()
	if _, err := os.Stat("/dev/loop-control"); err != nil {
		t.Skipf("SKIPPED %s: this machine has no loop devices: %v", t.Name(), err)
	}
	if out, err := exec.Command(findProgram(t, "unshare", "util-linux"), "--mount",
		"true").CombinedOutput(); err != nil {
		t.Skipf("SKIPPED %s: this machine gives no mount namespaces: %s", t.Name(), out)
	}
}

// attachLoop makes an image a loop device, and returns its path. The caller must detach it.
func attachLoop(t *testing.T, image string, readOnly bool) string {
	t.Helper()
	requireLoopDevices(t)
	args := []string{"--find", "--show", "--partscan", image}
	if readOnly {
		args = append([]string{"--read-only"}, args...)
	}
	dev := commandOutput(t, findProgram(t, "losetup", "mount"), args...)
	require.Regexp(t, `^/dev/loop[0-9]+$`, dev)
	return dev
}

// detachLoop undoes attachLoop, when nothing uses the device any more.
func detachLoop(t *testing.T, dev, image string) {
	t.Helper()
	behind := func() bool {
		text, err := os.ReadFile("/sys/block/" + filepath.Base(dev) + "/loop/backing_file")
		return err == nil && strings.HasPrefix(string(text), image)
	}
	if !behind() {
		t.Errorf("%s is not behind %s any more", image, dev)
		return
	}
	out, err := exec.Command(findProgram(t, "losetup", "mount"), "--detach", dev).CombinedOutput()
	require.NoError(t, err, "%s", out)
	waitUntil(t, dev+" is free again", func() bool { return !behind() })
}

// enter makes the mounts of a node that is played on this machine, and becomes the program that
// follows. In its own mount namespace it has an /etc, a /run and a /var/lib of its own, what DMI
// says, and block devices only when they are shown: the others of this machine have no node in its
// /dev, and lsblk does not list them.
const enter = `set -eu
dir=$1
xname=$2
uuid=$3
shift 3
mount -t tmpfs -o mode=755 none "$dir/etc"
cp -a /etc/. "$dir/etc/"
mkdir -p "$dir/etc/cray"
printf '%s\n' "$xname" >"$dir/etc/cray/xname"
mount --move "$dir/etc" /etc
mount -t tmpfs -o mode=755 none "$dir/dev"
while read -r name major minor; do
  mknod -m 666 "$dir/dev/$name" c "$major" "$minor"
done <<END
null 1 3
zero 1 5
full 1 7
random 1 8
urandom 1 9
tty 5 0
END
ln -s /proc/self/fd "$dir/dev/fd"
mount --move "$dir/dev" /dev
mount -t tmpfs -o mode=755 none /sys/block
mount -t tmpfs -o mode=755 none /sys/class
mkdir -p /sys/class/block /sys/class/dmi/id
printf '%s\n' "$uuid" >/sys/class/dmi/id/product_uuid
mount -t tmpfs -o mode=755 none /run
mkdir -p /run/sshd /run/udev/data
mount -t tmpfs -o mode=755 none /var/lib
exec "$@"
`

// show makes a loop device a disk of the node, with its partitions and with what udev would know of
// it.
const show = `set -eu
name=$1
wwn=$2
at=/sys/devices/virtual/block/$name
for dir in "$at" "$at/$name"p*; do
  [ -e "$dir/dev" ] || continue
  number=$(cat "$dir/dev")
  dev=/dev/${dir##*/}
  [ -e "$dev" ] || mknod -m 600 "$dev" b "${number%:*}" "${number#*:}"
  ln -sfn "$dir" "/sys/class/block/${dir##*/}"
done
printf 'E:ID_WWN=%s\nE:ID_MODEL=itest\n' "$wwn" >"/run/udev/data/b$(cat "$at/dev")"
ln -sfn "$at" "/sys/block/$name"
`

// lsblk says that the node's loop devices are disks. Everything else that it prints is the real
// one's.
const lsblk = `#!/bin/sh
set -eu
out=$(@real@/lsblk "$@")
printf '%s\n' "$out" | sed -e 's/"type": *"loop"/"type": "disk"/' -e 's/^loop *$/disk/'
`

// crictl knows the node's pods by the processes in them, which the test has started: their numbers
// are in the file pods.
const crictl = `#!/bin/sh
set -eu
printf '%s\n' "crictl $*" >>@images@/asked
case "$*" in
'pods --quiet') cat @images@/pods 2>/dev/null || true ;;
'--timeout 60s stopp '*)
  grep -qx "$4" @images@/pods && [ "$(cat "/proc/$4/comm")" = sleep ]
  kill "$4"
  while readlink "/proc/$4/cwd" >/dev/null; do sleep 0.02; done
  ;;
*) exit 64 ;;
esac
`

// node is a worker that is played on this machine: a real SSH server with the node's files and, for
// disks, loop devices.
type node struct {
	*sshd
	xname  string
	images string // where the files behind its disks are, and what the guard was asked
	world  *fakes.Cluster
	site   *ncn.Site
	exec   *sshrun.Runner
	loops  []loop
	runs   int
}

// loop is one disk of a node.
type loop struct {
	dev, image, wwn string
}

const nodeUUID = "4c4c4544-0038-4410-8051-b4c04f4e3233"

func startNode(t *testing.T) *node {
	t.Helper()
	requireRoot(t)
	requireLoopDevices(t)
	dir := t.TempDir()
	n := &node{images: dir + "/images", world: fakes.New(fakes.Layout{Release: fakes.CSM12, Workers: 1})}
	bin, actual := dir+"/bin", dir+"/real"
	for _, d := range []string{n.images, bin, actual, dir + "/etc", dir + "/dev"} {
		require.NoError(t, os.Mkdir(d, 0o755))
	}
	for name, pkg := range map[string]string{
		"wipefs": "util-linux", "sgdisk": "gdisk", "umount": "mount", "lsblk": "util-linux", "perl": "perl-base",
		"dd": "coreutils",
	} {
		require.NoError(t, os.Symlink(findProgram(t, name, pkg), actual+"/"+name))
	}
	installGuard(t, bin, n.images, actual)
	for name, text := range map[string]string{
		"lsblk":  strings.ReplaceAll(lsblk, "@real@", actual),
		"crictl": strings.ReplaceAll(crictl, "@images@", n.images),
		// LVM 2.03.16 about a physical volume in no group; the kernel here may have no device
		// mapper
		"pvs": "#!/bin/sh\necho '           '\n",
		"sync": "#!/bin/sh\nprintf '%s\\n' \"sync $*\" >>" + n.images + "/asked\nexec " + findProgram(t, "sync",
			"coreutils") + " \"$@\"\n",
		// this machine's services are not the node's
		"systemctl": "#!/bin/sh\ncase $1 in is-*) exit 3 ;; esac\nprintf '%s\\n' \"systemctl $*\" >>" +
			n.images + "/asked\n",
	} {
		require.NoError(t, os.WriteFile(bin+"/"+name, []byte(text), 0o755))
	}
	it, err := n.world.Node(testContext(t), "ncn-w001")
	require.NoError(t, err)
	n.xname = it.XName
	n.sshd = newSSHD(t, "SetEnv HOME="+dir+" PATH="+bin+":/usr/sbin:/usr/bin:/sbin:/bin")
	require.NoError(t, os.WriteFile(dir+"/enter", []byte(enter), 0o600))
	n.through = []string{
		findProgram(t, "unshare", "util-linux"), "--mount", "--propagation", "private", "/bin/sh", dir + "/enter", dir,
		it.XName, nodeUUID,
	}
	t.Cleanup(func() { // after the node has ended, with all that it has mounted
		for _, l := range n.loops {
			detachLoop(t, l.dev, l.image)
		}
	})
	n.start(t)
	n.exec = n.newRunner(t)
	n.site = n.world.Site()
	n.world.Kubernetes().Cordon("ncn-w001", "itest") // a wipe refuses a node with evictable pods
	for _, pod := range n.world.Kubernetes().Pods() {
		n.world.Kubernetes().RemovePod(pod.Ref())
	}
	bootID, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	require.NoError(t, err)
	n.world.Kubernetes().ChangeNode("ncn-w001", func(node *kube.Node) {
		node.BootID = strings.TrimSpace(string(bootID))
	})
	n.site.Inventory, n.site.Exec = n, withFakeS3{n.exec, n.world.Exec()}
	n.site.PollInterval = 20 * time.Millisecond
	n.site.Journal = nil
	n.site.NewID = func() string { return fmt.Sprintf("itest-%d", n.runs) }
	return n
}

// withFakeS3 has the fake cluster serve the node's requests for its image. The files to back up
// are the fake's too: /root is that of this machine.
type withFakeS3 struct{ node, fake lifecycle.Runner }

func (s withFakeS3) Run(ctx context.Context, node lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	if c.Name == "csm.http-status" || c.Name == "ncn.backup" || c.Name == "ncn.changed-files" {
		return s.fake.Run(ctx, node, c)
	}
	return s.node.Run(ctx, node, c)
}

func (withFakeS3) SetHostKeys(context.Context, lifecycle.Node, []string) error { return nil }
func (withFakeS3) JumpHostBootIDs(context.Context) []string                    { return nil }

// Node and Nodes make n a [lifecycle.Inventory].
func (n *node) Node(ctx context.Context, name string) (lifecycle.Node, error) {
	it, err := n.world.Node(ctx, name)
	it.Addr = "127.0.0.1:" + n.port
	return it, err
}

func (n *node) Nodes(ctx context.Context) ([]lifecycle.Node, error) {
	it, err := n.Node(ctx, "ncn-w001")
	return []lifecycle.Node{it}, err
}

// runInNamespace runs a script in the node's mounts, as the test, not over SSH.
func (n *node) runInNamespace(t *testing.T, script string, args ...string) string {
	t.Helper()
	mounts := fmt.Sprintf("--mount=/proc/%d/ns/mnt", n.cmd.Process.Pid)
	return commandOutput(t, findProgram(t, "nsenter", "util-linux"),
		append([]string{mounts, "/bin/sh", "-c", script, "sh"}, args...)...)
}

// imagePath is the path of a file that may be behind a disk.
func (n *node) imagePath(name string) string { return filepath.Join(n.images, name) }

// attachImage makes an image a loop device that the node does not see yet.
func (n *node) attachImage(t *testing.T, name string, readOnly bool) loop {
	t.Helper()
	l := loop{image: n.imagePath(name), wwn: fmt.Sprintf("0x5000c50%x", sha256.Sum256([]byte(name)))[:18]}
	l.dev = attachLoop(t, l.image, readOnly)
	n.loops = append(n.loops, l)
	return l
}

// plugDisk gives the node another disk.
func (n *node) plugDisk(t *testing.T, l loop) {
	t.Helper()
	// A kernel that knows no partition tables is told of them. Without a table there is nothing to
	// tell.
	_ = exec.CommandContext(testContext(t), findProgram(t, "partx", "util-linux"), "--update", l.dev).Run()
	n.runInNamespace(t, show, filepath.Base(l.dev), l.wwn)
}

// addDisk makes an image the node's next disk.
func (n *node) addDisk(t *testing.T, name string) loop {
	t.Helper()
	l := n.attachImage(t, name, false)
	n.plugDisk(t, l)
	return l
}

// firstRun is the ID of the run in a node's first job.
const firstRun = "itest-1-ncn-w001"

// runWipe wipes the node as a new job. The functions in planned are called between the planning
// and the first step.
func (n *node) runWipe(t *testing.T, planned ...func()) error {
	t.Helper()
	n.runs++
	site := *n.site
	site.Observer = func(e lifecycle.Event) {
		if e.Type != lifecycle.EventPlan {
			return
		}
		for _, f := range planned {
			f()
		}
	}
	return ncn.Wipe(testContext(t), site.Host("ncn-w001"), ncn.Worker)
}

// readGuardLog are the lines that the guard kept since the last time.
func (n *node) readGuardLog(t *testing.T) []string {
	t.Helper()
	require.NoFileExists(t, n.imagePath("refused"), "the guard refused something")
	text, err := os.ReadFile(n.imagePath("asked"))
	if os.IsNotExist(err) {
		return nil
	}
	require.NoError(t, err)
	require.NoError(t, os.Remove(n.imagePath("asked")))
	return strings.Split(strings.TrimSpace(string(text)), "\n")
}

// swapImage is the image that a test swaps on. Only its header stays the same: the kernel may page
// out any process of this machine to the rest.
const swapImage = "swap.img"

// imageChecksums are the digests of all images.
func (n *node) imageChecksums(t *testing.T) map[string]string {
	t.Helper()
	all := map[string]string{}
	paths, err := filepath.Glob(n.imagePath("*.img"))
	require.NoError(t, err)
	for _, path := range paths {
		f, err := os.Open(path)
		require.NoError(t, err)
		var content io.Reader = f
		if filepath.Base(path) == swapImage {
			content = io.LimitReader(f, int64(os.Getpagesize()))
		}
		sum := sha256.New()
		_, err = io.Copy(sum, content)
		require.NoError(t, err)
		require.NoError(t, f.Close())
		all[filepath.Base(path)] = fmt.Sprintf("%x", sum.Sum(nil))
	}
	return all
}

// readSignatures are what blkid and wipefs, asked directly, find on a device or in an image.
func readSignatures(t *testing.T, at string) string {
	t.Helper()
	found := commandOutput(t, findProgram(t, "wipefs", "util-linux"), "--no-act", "--noheadings",
		"--output", "TYPE", at)
	out, err := exec.CommandContext(testContext(t), findProgram(t, "blkid", "util-linux"), "--probe", "--output",
		"value", "--match-tag", "TYPE", "--match-tag", "PTTYPE", at).Output()
	if err != nil {
		require.Empty(t, out)
	}
	return strings.Join(strings.Fields(found+" "+string(out)), " ")
}

package itest_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func createSparseFile(t *testing.T, image string, size int64) {
	t.Helper()
	require.NoError(t, os.WriteFile(image, nil, 0o600))
	require.NoError(t, os.Truncate(image, size))
}

func writeToImage(t *testing.T, image string, at int64, data []byte) {
	t.Helper()
	f, err := os.OpenFile(image, os.O_WRONLY, 0)
	require.NoError(t, err)
	_, err = f.WriteAt(data, at)
	require.NoError(t, err)
	require.NoError(t, f.Close())
}

// createGPT writes a partition table. The sizes are in MiB, and the partitions start at 1 MiB.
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

// createFilesystem writes a file system of the given size into an image, at a byte offset.
func createFilesystem(t *testing.T, kind, image string, at, size int64) {
	t.Helper()
	single := filepath.Join(t.TempDir(), kind)
	createSparseFile(t, single, size)
	switch kind {
	case "ext4": // with lazy initialization, the kernel would change the image later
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
		if bytes.IndexFunc(buf[:n], func(r rune) bool { return r != 0 }) >= 0 { // keeps the image sparse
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

// requireLoopDevices skips the test if loop devices or mount namespaces are unavailable, as they
// often are in a container.
func requireLoopDevices(t *testing.T) {
	t.Helper()
	if _, err := os.Stat("/dev/loop-control"); err != nil {
		t.Skipf("SKIPPED %s: this machine has no loop devices: %v", t.Name(), err)
	}

	unshare := exec.Command(findProgram(t, "unshare", "util-linux"), "--mount", "true")
	if out, err := unshare.CombinedOutput(); err != nil {
		t.Skipf("SKIPPED %s: this machine gives no mount namespaces: %s", t.Name(), out)
	}
}

// attachLoop attaches an image as a loop device, and returns its path. The caller must detach it.
func attachLoop(t *testing.T, image string, losetupFlags ...string) string {
	t.Helper()
	requireLoopDevices(t)

	args := slices.Concat(losetupFlags, []string{"--find", "--show", "--partscan", image})
	dev := commandOutput(t, findProgram(t, "losetup", "mount"), args...)
	require.Regexp(t, `^/dev/loop[0-9]+$`, dev)
	return dev
}

// detachLoop detaches a loop device, and waits until the kernel has released it.
func detachLoop(t *testing.T, dev, image string) {
	t.Helper()
	isAttached := func() bool {
		text, err := os.ReadFile("/sys/block/" + filepath.Base(dev) + "/loop/backing_file")
		return err == nil && strings.HasPrefix(string(text), image)
	}
	if !isAttached() {
		t.Errorf("%s is not behind %s any more", image, dev)
		return
	}

	out, err := exec.Command(findProgram(t, "losetup", "mount"), "--detach", dev).CombinedOutput()
	require.NoError(t, err, "%s", out)
	waitUntil(t, dev+" is free again", func() bool { return !isAttached() })
}

package itest_test

import (
	"context"
	"crypto/sha256"
	"fmt"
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

// enterScript sets up the mount namespace of a simulated node, and executes its remaining
// arguments. The node has its own /etc, /run, /var/lib and DMI data. It sees no block device until
// plugDiskScript adds one.
const enterScript = `set -eu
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

// plugDiskScript adds a loop device to the node, with its partitions and its udev properties.
const plugDiskScript = `set -eu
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

// lsblk wraps the real lsblk, and reports loop devices as disks.
const lsblk = `#!/bin/sh
set -eu
out=$(@real@/lsblk "$@")
printf '%s\n' "$out" | sed -e 's/"type": *"loop"/"type": "disk"/' -e 's/^loop *$/disk/'
`

// crictl is a stand-in whose pods are processes of the test. The file "pods" lists their PIDs.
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

// node is a simulated worker: a real SSH server in a mount namespace, with loop devices as disks.
type node struct {
	*sshd
	xname   string
	images  string // the directory with the disk images and the guard's logs
	cluster *fakes.Cluster
	site    *ncn.Site
	exec    *sshrun.Runner
	loops   []loop
	runs    int
}

// loop is one disk of a node.
type loop struct {
	dev, image, wwn string
}

func startNode(t *testing.T) *node {
	t.Helper()
	requireRoot(t)
	requireLoopDevices(t)

	dir := t.TempDir()
	n := &node{images: dir + "/images", cluster: fakes.New(fakes.Layout{Release: fakes.CSM12, Workers: 1})}
	bin, actual := dir+"/bin", dir+"/real"
	for _, d := range []string{n.images, bin, actual, dir + "/etc", dir + "/dev"} {
		require.NoError(t, os.Mkdir(d, 0o755))
	}
	n.installPrograms(t, bin, actual)

	entry, err := n.cluster.Node(testContext(t), "ncn-w001")
	require.NoError(t, err)
	n.xname = entry.XName
	n.sshd = newSSHD(t, "SetEnv HOME="+dir+" PATH="+bin+":/usr/sbin:/usr/bin:/sbin:/bin")
	require.NoError(t, os.WriteFile(dir+"/enter", []byte(enterScript), 0o600))
	n.wrapper = []string{
		findProgram(t, "unshare", "util-linux"), "--mount", "--propagation", "private", "/bin/sh", dir + "/enter", dir,
		entry.XName, n.cluster.Machine(entry.Name).UUID(),
	}
	t.Cleanup(func() { // runs after sshd has exited, which releases the node's mounts
		for _, l := range n.loops {
			detachLoop(t, l.dev, l.image)
		}
	})
	n.start(t)
	n.exec = n.newRunner(t)

	n.configureSite(t)
	return n
}

// installPrograms writes the guard and the stand-ins to bin, and links the real programs in actual.
func (n *node) installPrograms(t *testing.T, bin, actual string) {
	t.Helper()
	packages := map[string]string{
		"wipefs": "util-linux", "sgdisk": "gdisk", "umount": "mount", "lsblk": "util-linux", "perl": "perl-base",
		"dd": "coreutils",
	}
	for name, pkg := range packages {
		require.NoError(t, os.Symlink(findProgram(t, name, pkg), actual+"/"+name))
	}
	installGuard(t, bin, n.images, actual)

	log := n.images + "/asked"
	realSync := findProgram(t, "sync", "coreutils")
	standIns := map[string]string{
		"lsblk":  strings.ReplaceAll(lsblk, "@real@", actual),
		"crictl": strings.ReplaceAll(crictl, "@images@", n.images),
		"sync":   "#!/bin/sh\nprintf '%s\\n' \"sync $*\" >>" + log + "\nexec " + realSync + " \"$@\"\n",
		// The output of LVM 2.03.16 for a physical volume without a volume group.
		"pvs": "#!/bin/sh\necho '           '\n",
		// The node must not touch this machine's services.
		"systemctl": "#!/bin/sh\ncase $1 in is-*) exit 3 ;; list-units) exit ;; esac\n" +
			"printf '%s\\n' \"systemctl $*\" >>" + log + "\n",
	}
	for name, text := range standIns {
		require.NoError(t, os.WriteFile(bin+"/"+name, []byte(text), 0o755))
	}
}

// configureSite makes the node a drained worker of the fake cluster.
func (n *node) configureSite(t *testing.T) {
	t.Helper()
	n.site = n.cluster.Site()
	n.site.DisposablePaths = []string{"/"}             // the root is the test machine's, which no rescue copy may read
	n.cluster.Kubernetes().Cordon("ncn-w001", "itest") // a wipe refuses a node with evictable pods
	for _, pod := range n.cluster.Kubernetes().Pods() {
		n.cluster.Kubernetes().RemovePod(pod.Ref())
	}
	n.cluster.Kubernetes().ChangeNode("ncn-w001", func(node *kube.Node) { node.BootID = bootID(t) })

	n.site.LocalNode = "controller" // the node has this machine's boot ID
	n.site.Inventory = n
	n.site.Exec = withFakeS3{node: n.exec, fake: n.cluster.Exec()}
	n.site.PollInterval = 20 * time.Millisecond
	n.site.Journal = nil
	n.site.NewID = func() string { return fmt.Sprintf("itest-%d", n.runs) }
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
	entry, err := n.cluster.Node(ctx, name)
	entry.Addr = "127.0.0.1:" + n.port
	return entry, err
}

func (n *node) Nodes(ctx context.Context) ([]lifecycle.Node, error) {
	entry, err := n.Node(ctx, "ncn-w001")
	return []lifecycle.Node{entry}, err
}

// runInNamespace runs a script in the node's mount namespace, bypassing SSH.
func (n *node) runInNamespace(t *testing.T, script string, args ...string) string {
	t.Helper()
	mounts := fmt.Sprintf("--mount=/proc/%d/ns/mnt", n.cmd.Process.Pid)
	return commandOutput(t, findProgram(t, "nsenter", "util-linux"),
		append([]string{mounts, "/bin/sh", "-c", script, "sh"}, args...)...)
}

// imagePath returns the path of a file in the node's image directory.
func (n *node) imagePath(name string) string { return filepath.Join(n.images, name) }

// attachImage makes an image a loop device that the node does not see yet.
func (n *node) attachImage(t *testing.T, name string, losetupFlags ...string) loop {
	t.Helper()
	l := loop{image: n.imagePath(name), wwn: fmt.Sprintf("0x5000c50%x", sha256.Sum256([]byte(name)))[:18]}
	l.dev = attachLoop(t, l.image, losetupFlags...)
	n.loops = append(n.loops, l)
	return l
}

// plugDisk gives the node another disk.
func (n *node) plugDisk(t *testing.T, l loop) {
	t.Helper()
	// Some kernels cannot parse partition tables. partx fails harmlessly if the disk has none.
	_ = exec.CommandContext(testContext(t), findProgram(t, "partx", "util-linux"), "--update", l.dev).Run()
	n.runInNamespace(t, plugDiskScript, filepath.Base(l.dev), l.wwn)
}

// addDisk makes an image the node's next disk.
func (n *node) addDisk(t *testing.T, name string) loop {
	t.Helper()
	l := n.attachImage(t, name)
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

// readGuardLog returns and clears the guard's log. It fails the test if a command was refused.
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

// imageChecksums returns the SHA-256 of each image, by file name.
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

// readSignatures returns the signatures that wipefs and blkid find on a device or in an image.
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

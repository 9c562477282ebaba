package restic_test

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	nodeName = "worker1"   // a node of the lab
	dataPath = "/srv/data" // on the node
)

// enterScript makes its first argument the root directory, and executes the others. Of this
// machine, the node sees only the programs, which are read-only. It has no disks and no sysfs.
const enterScript = `set -eu
PATH=/usr/sbin:/usr/bin:/sbin:/bin
mount --make-rprivate /
mount --bind "$1" "$1"
cd "$1"
shift
mkdir -p dev old proc root/.ssh run/sshd sys/block sys/dev/block var/lib
mkdir -m 1777 tmp
for dir in usr bin sbin lib lib64 etc/alternatives; do
  if [ -L "/$dir" ]; then
    cp -P "/$dir" "$dir"
  elif [ -d "/$dir" ]; then
    mkdir "$dir"
    mount --bind -o ro "/$dir" "$dir"
  fi
done
cp /etc/ld.so.cache etc/
mount -t proc proc proc
mount -t tmpfs -o mode=755 none dev
mknod -m 666 dev/null c 1 3
mknod -m 666 dev/zero c 1 5
mknod -m 666 dev/urandom c 1 9
ln -s /proc/self/fd dev/fd
hostname ` + nodeName + `
pivot_root . old
umount -l /old
exec "$@"
`

// findmnt wraps the real program, and gives the root file system the UUID that identifies an
// installation.
const findmnt = `#!/bin/sh
[ "$*" = '-no UUID,SOURCE /' ] || exec /usr/bin/findmnt "$@"
echo 0b5e7c1a-3f52-4d0e-9c47-6a1d2e8f4b90 /dev/sda1
`

const sshdConfig = `ListenAddress %s
HostKey /etc/ssh/host
AuthorizedKeysFile /etc/ssh/id.pub
PidFile none
UsePAM no
StrictModes no
PasswordAuthentication no
KbdInteractiveAuthentication no
SetEnv PATH=/opt/bin:/usr/sbin:/usr/bin:/sbin:/bin
Subsystem sftp internal-sftp
`

// node is an sshd with a temporary directory as its root. It is the first process of a PID
// namespace, so it inherits every orphan, and no CPU time is lost.
type node struct {
	root       string
	addr       string
	key        string // path of the private key for root
	knownHosts string
	pid        int
}

func (n *node) dataDir() string { return n.root + dataPath }

func startNode(t *testing.T) *node {
	t.Helper()
	root := t.TempDir()
	n := &node{root: root, addr: freeAddr(t), key: root + "/etc/ssh/id", knownHosts: root + "/etc/ssh/known_hosts"}
	for path, text := range map[string]string{
		"/etc/passwd":      "root:*:0:0::/root:/bin/sh\nsshd:*:100:100::/run/sshd:/bin/false\n",
		"/etc/group":       "root:x:0:\n",
		"/etc/machine-id":  "0123456789abcdef0123456789abcdef\n",
		"/etc/ssh/config":  fmt.Sprintf(sshdConfig, n.addr),
		"/opt/bin/findmnt": findmnt,
	} {
		writeFile(t, root+path, text)
	}
	require.NoError(t, os.Chmod(root+"/opt/bin/findmnt", 0o700))
	for _, name := range []string{"id", "host"} {
		run(t, findProgram(t, "ssh-keygen"), "-q", "-t", "ed25519", "-N", "", "-f", root+"/etc/ssh/"+name)
	}
	_, port, _ := net.SplitHostPort(n.addr)
	writeFile(t, n.knownHosts, "[127.0.0.1]:"+port+","+nodeName+" "+readFile(t, root+"/etc/ssh/host.pub"))

	sshd := newCommand(t, "/bin/sh", "-c", enterScript, "enter", root,
		findProgram(t, "/usr/sbin/sshd"), "-D", "-e", "-f", "/etc/ssh/config")
	sshd.SysProcAttr.Cloneflags = syscall.CLONE_NEWNS | syscall.CLONE_NEWPID | syscall.CLONE_NEWUTS
	startServer(t, sshd, func(log string) bool { return strings.Contains(log, "Server listening on") })
	n.pid = sshd.Process.Pid
	return n
}

func freeAddr(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	return l.Addr().String()
}

// measure runs the commands. It returns their CPU time, including that of their children, and the
// node's.
func (n *node) measure(t *testing.T, commands ...*exec.Cmd) (used cpuTime) {
	t.Helper()
	run(t, "sync", "-f", n.root) // otherwise the next program that syncs would pay for earlier writes
	before := n.readCPUTime(t)
	for _, cmd := range commands {
		runCommand(t, cmd)
		used.client += cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	}
	used.sshd = n.readCPUTime(t) - before
	return used
}

// readCPUTime returns the CPU time of all processes that the node has run. It waits until sshd is
// alone, because a process counts only after its parent has waited for it: proc_pid_stat(5).
func (n *node) readCPUTime(t *testing.T) time.Duration {
	t.Helper()
	require.Eventually(t, func() bool {
		entries, err := os.ReadDir(fmt.Sprintf("/proc/%d/root/proc", n.pid))
		for _, e := range entries {
			if pid, _ := strconv.Atoi(e.Name()); pid > 1 {
				return false
			}
		}
		return err == nil
	}, time.Minute, 10*time.Millisecond, "the node still runs other processes than sshd")

	const (
		utimeIndex = 11 // after the name; stime, cutime and cstime follow
		tick       = 10 * time.Millisecond
	)
	_, stat, _ := strings.Cut(readFile(t, fmt.Sprintf("/proc/%d/stat", n.pid)), ") ")
	var total time.Duration
	for _, field := range strings.Fields(stat)[utimeIndex : utimeIndex+4] {
		ticks, err := strconv.Atoi(field)
		require.NoError(t, err)
		total += time.Duration(ticks) * tick
	}
	return total
}

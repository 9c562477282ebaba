package fakessh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
)

// invocation is one run of one command.
type invocation struct {
	sh       *shell
	ctx      context.Context
	name     string
	args     []string
	dir      string
	in       io.Reader
	stdin    *os.File // the same as in if that is a file, and otherwise nil
	out, err io.Writer
}

// lookupCommand returns the command of that name, or nil.
func lookupCommand(name string) func(*invocation) int {
	switch name {
	// Text and files.
	case "cat":
		return runCat
	case "sort":
		return runSort
	case "tr":
		return runTr
	case "grep":
		return runGrep
	case "sha256sum":
		return runSha256sum
	case "mkdir":
		return runMkdir
	case "rm":
		return runRm
	case "mv":
		return runMv
	case "chmod":
		return runChmod
	case "chown":
		return runChown
	case "tail":
		return runTail
	case "head":
		return runHead
	case "stat":
		return runStat
	case "readlink":
		return runReadlink
	case "tar":
		return runTar

		// Disks.
	case "lsblk":
		return runLsblk
	case "findmnt":
		return runFindmnt
	case "blkid":
		return runBlkid
	case "blockdev":
		return runBlockdev
	case "dd":
		return runDd
	case "lvs":
		return runLvs
	case "pvs":
		return runPvs
	case "wipefs":
		return runWipefs
	case "sgdisk":
		return runSgdisk
	case "umount":
		return runUmount
	case "mount":
		return runMount
	case "vgchange":
		return runVgchange
	case "vgremove":
		return runVgremove
	case "mdadm":
		return runMdadm
	case "cryptsetup":
		return runCryptsetup
	case "eject":
		return runEject
	case "perl":
		return runPerl

		// Services and their tools.
	case "crictl":
		return runCrictl
	case "podman":
		return runPodman
	case "goss":
		return runGoss
	case "rpm":
		return runRpm
	case "scontrol":
		return func(inv *invocation) int { return inv.sh.system.Scontrol(inv.args, inv.out, inv.err) }
	case "squeue":
		return func(inv *invocation) int {
			_, list, _ := strings.Cut(strings.Join(inv.args, " "), "--nodelist=")
			return inv.sh.system.Squeue(list, inv.out, inv.err)
		}
	case "pdsh":
		return runPdsh
	case "iscsiadm":
		return func(inv *invocation) int { return inv.sh.system.Iscsiadm(inv.args, inv.err) }
	case "systemctl":
		return runSystemctl
	case "curl":
		return runCurl
	case "kubectl":
		return runKubectl
	case "cephadm":
		return runCephadm
	case "ssh-keygen":
		return runSSHKeygen
	case "getent": // machines have no addresses
		return func(*invocation) int { return 2 }
	case "fake-upgrade-control-plane": // in the fake upgrade_control_plane.sh
		return func(inv *invocation) int {
			inv.sh.system.UpgradeControlPlane()
			return 0
		}
	case "fake-spire-join": // the content of the fake fix-spire-on-storage.sh
		return func(inv *invocation) int {
			fakeaccess.ClusterOf(inv.sh.server.cfg.Cluster).JoinSpire()
			return 0
		}
	case "wicked":
		return runWicked
	case "ceph":
		return runCeph

	// Processes and shell built-ins.
	case "setsid":
		return runSetsid
	case "sh", "bash":
		return runSh
	case "kill":
		return runKill
	case "sleep":
		return runSleep
	case "hostname":
		return runHostname
	case "pwd":
		return runPwd
	case "umask":
		return runUmask
	case "command":
		return runCommandBuiltin
	case "true", "sync": // the machine has no write cache
		return func(*invocation) int { return 0 }
	case "false":
		return func(*invocation) int { return 1 }
	}
	return nil
}

func (inv *invocation) printf(format string, args ...any) {
	_, _ = fmt.Fprintf(inv.out, format, args...)
}

// failWithMessage writes an error message after the command's name, and returns status.
func (inv *invocation) failWithMessage(status int, format string, args ...any) int {
	_, _ = fmt.Fprintf(inv.err, inv.name+": "+format+"\n", args...)
	return status
}

// failWithError writes the error of a machine's operation, which has the text of the real command,
// and returns status.
func (inv *invocation) failWithError(status int, err error) int {
	_, _ = inv.err.Write([]byte(err.Error() + "\n"))
	return status
}

// failUnsupportedArgs fails a command with unsupported arguments.
func (inv *invocation) failUnsupportedArgs() int {
	return inv.failWithMessage(64, "fakessh does not imitate these arguments: %q", inv.args)
}

// argsEqual reports whether the arguments are exactly these.
func (inv *invocation) argsEqual(args ...string) bool { return slices.Equal(inv.args, args) }

func (inv *invocation) argsStartWith(args ...string) bool {
	return len(inv.args) >= len(args) && slices.Equal(inv.args[:len(args)], args)
}

func (inv *invocation) absPath(name string) string { return resolvePath(inv.dir, name) }

// errnoText returns the text of strerror(3).
func errnoText(err error) string {
	var errno syscall.Errno
	switch {
	case errors.As(err, &errno):
		text := errno.Error()
		return strings.ToUpper(text[:1]) + text[1:]
	case errors.Is(err, fs.ErrNotExist):
		return "No such file or directory"
	case errors.Is(err, fs.ErrExist):
		return "File exists"
	}

	var pe *fs.PathError
	if errors.As(err, &pe) {
		err = pe.Err
	}
	text := err.Error()
	return strings.ToUpper(text[:1]) + text[1:]
}

// parseFlags parses the leading options. ok is false for an option that is not allowed.
func (inv *invocation) parseFlags(allowed ...string) (set map[string]bool, rest []string, ok bool) {
	set, rest = map[string]bool{}, inv.args
	for len(rest) > 0 && strings.HasPrefix(rest[0], "-") && rest[0] != "-" {
		flag := rest[0]
		rest = rest[1:]
		if flag == "--" {
			return set, rest, true
		}
		if !slices.Contains(allowed, flag) {
			return nil, nil, false
		}
		set[flag] = true
	}
	return set, rest, true
}

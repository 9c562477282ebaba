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
	stdin    *os.File // in, when it is one
	out, err io.Writer
}

// lookupCommand returns the command of that name, or nil.
func lookupCommand(name string) func(*invocation) int {
	switch name {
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
	case "find":
		return runFind
	case "stat":
		return runStat
	case "readlink":
		return runReadlink
	case "tar":
		return runTar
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
	case "perl":
		return runPerl
	case "crictl":
		return runCrictl
	case "podman":
		return runPodman
	case "goss":
		return runGoss
	case "rpm":
		return runRpm
	case "scontrol":
		return func(c *invocation) int { return c.sh.system.Scontrol(c.args, c.out, c.err) }
	case "squeue":
		return func(c *invocation) int {
			_, list, _ := strings.Cut(strings.Join(c.args, " "), "--nodelist=")
			return c.sh.system.Squeue(list, c.out, c.err)
		}
	case "pdsh":
		return runPdsh
	case "iscsiadm":
		return func(c *invocation) int { return c.sh.system.Iscsiadm(c.args, c.err) }
	case "systemctl":
		return runSystemctl
	case "setsid":
		return runSetsid
	case "sh", "bash":
		return runSh
	case "cryptsetup":
		return runCryptsetup
	case "eject":
		return runEject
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
		return func(c *invocation) int {
			c.sh.system.UpgradeControlPlane()
			return 0
		}
	case "fake-spire-join": // the content of the fake fix-spire-on-storage.sh
		return func(c *invocation) int { fakeaccess.ClusterOf(c.sh.s.cfg.Cluster).JoinSpire(); return 0 }
	case "wicked":
		return runWicked
	case "ceph":
		return runCeph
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
	case "true", "sync": // files of the machine survive a reset at once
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

// failUnsupportedArgs fails a command with unsupported arguments.
func (inv *invocation) failUnsupportedArgs() int {
	return inv.failWithMessage(64, "fakessh does not imitate these arguments: %q", inv.args)
}

// argsEqual reports whether the arguments are exactly these.
func (inv *invocation) argsEqual(args ...string) bool { return slices.Equal(inv.args, args) }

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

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

// command returns the command of that name, or nil.
func command(name string) func(*invocation) int {
	switch name {
	case "cat":
		return cat
	case "sort":
		return sortLines
	case "tr":
		return tr
	case "grep":
		return grep
	case "sha256sum":
		return sha256sum
	case "mkdir":
		return mkdir
	case "rm":
		return rm
	case "mv":
		return mv
	case "chmod":
		return chmod
	case "chown":
		return chown
	case "tail":
		return tail
	case "head":
		return head
	case "find":
		return findChanged
	case "stat":
		return statFile
	case "readlink":
		return readlink
	case "tar":
		return tarball
	case "lsblk":
		return lsblk
	case "blkid":
		return blkid
	case "blockdev":
		return blockdev
	case "dd":
		return dd
	case "lvs":
		return lvs
	case "pvs":
		return pvs
	case "wipefs":
		return wipefs
	case "sgdisk":
		return sgdisk
	case "umount":
		return umount
	case "mount":
		return mount
	case "vgchange":
		return vgchange
	case "vgremove":
		return vgremove
	case "mdadm":
		return mdadm
	case "perl":
		return perl
	case "crictl":
		return crictl
	case "podman":
		return podman
	case "goss":
		return goss
	case "rpm":
		return rpm
	case "scontrol":
		return func(c *invocation) int { return c.sh.m.Scontrol(c.args, c.out, c.err) }
	case "squeue":
		return func(c *invocation) int {
			_, list, _ := strings.Cut(strings.Join(c.args, " "), "--nodelist=")
			return c.sh.m.Squeue(list, c.out, c.err)
		}
	case "systemctl":
		return systemctl
	case "setsid":
		return setsid
	case "sh", "bash":
		return shFile
	case "cryptsetup":
		return cryptsetup
	case "eject":
		return eject
	case "curl":
		return curl
	case "kubectl":
		return kubectl
	case "cephadm":
		return cephadm
	case "ssh-keygen":
		return sshKeygen
	case "getent": // machines have no addresses
		return func(*invocation) int { return 2 }
	case "fake-spire-join": // the content of the fake fix-spire-on-storage.sh
		return func(c *invocation) int { c.sh.s.cfg.Cluster.JoinSpire(); return 0 }
	case "wicked":
		return wicked
	case "ceph":
		return ceph
	case "kill":
		return kill
	case "sleep":
		return sleep
	case "hostname":
		return hostname
	case "pwd":
		return pwd
	case "umask":
		return umask
	case "command":
		return which
	case "true", "sync": // files of the machine survive a reset at once
		return func(*invocation) int { return 0 }
	case "false":
		return func(*invocation) int { return 1 }
	}
	return nil
}

func (c *invocation) printf(format string, args ...any) { _, _ = fmt.Fprintf(c.out, format, args...) }

// fail writes an error message after the command's name, and returns status.
func (c *invocation) fail(status int, format string, args ...any) int {
	_, _ = fmt.Fprintf(c.err, c.name+": "+format+"\n", args...)
	return status
}

// drift fails a command with unsupported arguments.
func (c *invocation) drift() int {
	return c.fail(64, "fakessh does not imitate these arguments: %q", c.args)
}

// are reports whether the arguments are exactly these.
func (c *invocation) are(args ...string) bool { return slices.Equal(c.args, args) }

func (c *invocation) path(name string) string { return within(c.dir, name) }

// reason returns the text of strerror(3).
func reason(err error) string {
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

// flags parses the leading options. ok is false for an option that is not allowed.
func (c *invocation) flags(allowed ...string) (set map[string]bool, rest []string, ok bool) {
	set, rest = map[string]bool{}, c.args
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

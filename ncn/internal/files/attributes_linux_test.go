package files

import (
	"errors"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

const (
	// u::rw,u:7:rw,g::-,m::rw,o::- in the format of linux/posix_acl_xattr.h
	testACL = "\x02\x00\x00\x00\x01\x00\x06\x00\xff\xff\xff\xff\x02\x00\x06\x00\x07\x00\x00\x00" +
		"\x04\x00\x00\x00\xff\xff\xff\xff\x10\x00\x06\x00\xff\xff\xff\xff\x20\x00\x00\x00\xff\xff\xff\xff"
	// cap_net_raw+ep in the format of linux/capability.h
	testCapability = "\x01\x00\x00\x02\x00\x20\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"
	oddFile        = `data/a "b" ??= 中文`
)

// backUpWithAttribute backs up a tree in which one file has an attribute, with the real script.
func backUpWithAttribute(t *testing.T, box toolbox, file, name, value string) (tree, Backup) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("SKIPPED attributes in a real shell: the scripts need root")
	}

	tr := tree{t.TempDir()}
	for _, entry := range []string{"data/", "data/file", oddFile} {
		tr.putEntry(t, entry, "x", 0o700, 0)
	}
	require.NoError(t, os.Link(tr.pathOf("data/file"), tr.pathOf("data/hard")))
	err := syscall.Setxattr(tr.pathOf(file), name, []byte(value), 0)
	if errors.Is(err, syscall.ENOTSUP) || errors.Is(err, syscall.EPERM) {
		t.Skipf("SKIPPED %s: %v", name, err)
	}
	require.NoError(t, err)

	prefix := backup.Prefix("n1", time.Now(), "run-1")
	b := Backup{
		Disposable: []string{"/"}, // the scan would read this machine's disk
		Machine: machine.Machine{
			Node: lifecycle.Node{Name: "n1"}, BootID: "b1", IdentityFile: tr.dir,
			Exec: shellRunner{shell: box.shell, path: box.path},
		},
		Store: dirstore.New(dirstore.Config{Dir: t.TempDir()}), Paths: []string{tr.dir[1:]},
		Prefix: prefix, Source: prefix, Info: backup.Info{Host: "n1", Run: "run-1"}, Record: Record{Source: prefix},
	}
	require.NoError(t, b.createAndVerify(t.Context(), b.Paths))
	return tr, b
}

func TestAttributesAreNotErasedWithoutConsent(t *testing.T) {
	box := listToolboxes(t)[0]
	// A backup never has the first attribute. The others are set after the backup.
	tests := []struct{ file, name, value, want string }{
		{"data/file", "trusted.gfid", "1", `has the extended attribute "trusted.gfid"`},
		{"data/file", "system.posix_acl_access", testACL, "has an ACL"},
		{"data", "system.posix_acl_default", testACL, "has an ACL"},
		{oddFile, "security.capability", testCapability, "has file capabilities"},
		{"data/file", "user.swift.metadata", "", `has the extended attribute "user.swift.metadata"`},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			tr, b := backUpWithAttribute(t, box, tt.file, tt.name, tt.value)
			if tt.name != "trusted.gfid" {
				require.NoError(t, b.CheckReadableAndCurrent(t.Context()), "the backup has the attribute")
				tr, b = backUpWithAttribute(t, box, "data", "user.other", "1")
				require.NoError(t, syscall.Setxattr(tr.pathOf(tt.file), tt.name, []byte(tt.value), 0))
			}
			// Neither a mere prefix of the path nor another link to the file counts as consent.
			b.MayLoseAttributes = []string{tr.pathOf("dat"), tr.pathOf("data/hard")}

			err := b.CheckReadableAndCurrent(t.Context())

			require.ErrorIs(t, err, lifecycle.Precondition)
			require.ErrorContains(t, err, tr.pathOf(tt.file)+" "+tt.want)
			require.ErrorContains(t, err, "(loss ID: attributes:"+tr.dir+")")

			accepted, kept, unrestored := b, b, b
			accepted.MayLoseAttributes = []string{tr.dir}
			kept.Kept = []string{tr.pathOf("data")[1:]}
			unrestored.Source = None
			for _, b := range []Backup{accepted, kept, unrestored} {
				require.NoError(t, b.CheckReadableAndCurrent(t.Context()))
			}
		})
	}
}

func TestAttributesOfTheSystemAreNoLoss(t *testing.T) {
	tr, b := backUpWithAttribute(t, listToolboxes(t)[0], "data/file", "user.crtime_usec", "1")
	require.NoError(t, b.CheckReadableAndCurrent(t.Context()))
	require.NoError(t, b.checkLosesNoAttributes(`drwxr-sr-x* 0/999 0 2026-01-02 03:04 "var/log/journal/"
  x: 44 system.posix_acl_default
  x: 31 security.selinux
  x: 1 trusted.overlay.opaque
`, func(attribute) bool { return false }))

	require.NoError(t, syscall.Setxattr(tr.pathOf("data/file"), "user.later", nil, 0))
	require.ErrorIs(t, b.CheckReadableAndCurrent(t.Context()), lifecycle.Precondition)
}

func TestFailedListingOfAttributesIsARefusal(t *testing.T) {
	box := listToolboxes(t)[0]
	tr, b := backUpWithAttribute(t, box, "data/file", "user.crtime_usec", "1")
	bin := tree{t.TempDir()}
	b.Machine.Exec = shellRunner{shell: box.shell, path: bin.dir + ":" + os.Getenv("PATH")}
	check := func(version, status string) error {
		bin.putEntry(t, "tar", "#!/bin/sh\n[ $1 = --version ] || exit "+status+"\necho "+version+"\n", 0o700, 0)
		return b.CheckReadableAndCurrent(t.Context())
	}

	require.NoError(t, check("busybox", "2"))
	require.NoError(t, check("GNU", "1"), "a file has changed meanwhile")
	require.ErrorIs(t, check("GNU", "2"), lifecycle.Precondition)

	b.MayLoseAttributes = []string{tr.dir}
	require.NoError(t, check("GNU", "2"))
}

package disk

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// runWithFstab runs a script with the real findmnt. ROOT stands for a directory in which fstab is
// stored, and whose bin comes first in PATH.
func runWithFstab(t *testing.T, root, fstab, script string, args ...string) (string, error) {
	t.Helper()
	if _, err := exec.LookPath("findmnt"); err != nil {
		t.Skip("needs findmnt")
	}
	require.NoError(t, os.WriteFile(root+"/fstab", []byte(strings.ReplaceAll(fstab, "ROOT", root)), 0o600))

	text := strings.ReplaceAll(machine.Scripts()[script], "/etc/", root+"/")
	cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", text)
	cmd.Env = []string{"PATH=" + root + "/bin:/usr/bin:/bin", "LIBMOUNT_FSTAB=" + root + "/fstab"}
	cmd.Stdin = strings.NewReader(strings.Join(args, "\n") + "\n")
	out, err := cmd.CombinedOutput()
	return strings.ReplaceAll(string(out), root, "ROOT"), err
}

func writeProgram(t *testing.T, name, text string) {
	t.Helper()
	require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o700))
	require.NoError(t, os.WriteFile(name, []byte("#!/bin/sh\n"+text+"\n"), 0o700))
}

func TestSharesOfFstab(t *testing.T) {
	const nfs, cifs = "h:/a /n/a nfs rw 0 0", "//h/s /n/c cifs user=a,password=secret 0 0"
	tests := map[string]struct{ fstab, kept, lost string }{
		"NFS":                {fstab: nfs, kept: nfs},
		"untidy":             {fstab: "# a\n \th:/a\t//n/a/  nfs\r\n", kept: "h:/a /n/a nfs defaults 0 0"},
		"IPv6 and a blank":   {fstab: `[::1]:/a\040b /n/a\040b nfs4 ro`, kept: `[::1]:/a\040b /n/a\040b nfs4 ro 0 0`},
		"listed twice":       {fstab: "old:/a /n/a nfs ro\n" + nfs, kept: nfs},
		"beneath /usr":       {fstab: "h:/a /usr/n nfs ro", kept: "h:/a /usr/n nfs ro 0 0"},
		"bound directory":    {fstab: "/n/a/x /b none bind\n" + nfs, kept: nfs + "/n/a/x /b none bind 0 0"},
		"unmounted, no file": {fstab: "h:/a ROOT/empty nfs rw", kept: "h:/a ROOT/empty nfs rw 0 0"},
		"mounted":            {fstab: "h:/a /proc/ nfs rw", kept: "h:/a /proc nfs rw 0 0"},
		"automount": {
			fstab: "h:/a /n nfs noauto,x-systemd.automount", kept: "h:/a /n nfs noauto,x-systemd.automount 0 0",
		},

		"CIFS":                {fstab: cifs, lost: "/n/c"},
		"bound to CIFS":       {fstab: cifs + "\n/n/c/x /b none bind", lost: "/n/c/b"},
		"password in source":  {fstab: "curlftpfs#ftp://a:secret@h /n fuse defaults", lost: "/n"},
		"FUSE on a device":    {fstab: "/dev/sdb /n fuse.x key=secret", lost: "/n"},
		"CephFS":              {fstab: "a@id.fs=/ /n ceph secret=secret", lost: "/n"},
		"NFS with a password": {fstab: "h:/a /n nfs sloppy,password=secret", lost: "/n"},
		"s3fs of the site":    {fstab: "b /n fuse.s3fs _netdev", lost: "/n"},
		"state of the system": {fstab: "h:/a /var/lib/rpm nfs", lost: "/var/lib/rpm"},
		"hides local files":   {fstab: "h:/a ROOT/bin nfs rw", lost: "ROOT/bin"},

		"noauto":       {fstab: "h:/a /n nfs noauto\n//h/s /m cifs password=secret,noauto"},
		"disks":        {fstab: "UUID=u / ext4 rw\nLABEL=a /a xfs\n/dev/sr0 /b udf\np /c zfs\n/a /d none bind"},
		"swap":         {fstab: "/swap.img none swap sw 0 0\nUUID=u swap swap defaults"},
		"pseudo":       {fstab: "proc /proc proc\nnone /a tmpfs\nnodev /b hugetlbfs\nnone /c cgroup2\nbpffs /d bpf"},
		"without text": {},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			require.NoError(t, os.Mkdir(root+"/empty", 0o700))
			for _, program := range []string{"lsblk", "lvs", "vgs", "btrfs"} {
				writeProgram(t, root+"/bin/"+program, "")
			}

			listing, err := runWithFstab(t, root, tt.fstab, "ncn.mounts")
			require.NoError(t, err, listing)
			contents := NewContents([]Device{parseShares(listing)}, nil)

			var kept, lost string
			mounts, _ := contents.KeptMounts(nil)
			for _, m := range mounts {
				kept += fstabEntry(m)
			}
			for _, share := range contents.Survey.LostShares {
				lost += share.Target
			}
			require.Equal(t, tt.kept, kept)
			require.Equal(t, tt.lost, lost)
			require.NotContains(t, listing, "secret")
		})
	}
}

func TestMountScriptMountsAShare(t *testing.T) {
	const ours, theirs = "\nh:/a ROOT/n nfs bg 0 0\n", "other:/b ROOT/n/ nfs ro\n"
	const mounts = `echo "$*"; touch "$0.done"`
	tests := map[string]struct {
		fstab, mount, wantFstab, wantOutput string
		fails                               bool
	}{
		"new entry":          {mount: mounts, wantFstab: ours, wantOutput: "-t nfs -o bg h:/a ROOT/n"},
		"entry of the image": {fstab: theirs, mount: mounts, wantFstab: theirs, wantOutput: "--target ROOT/n"},
		"no NFS client":      {mount: "exit 32", fails: true, wantOutput: "NFS client"},
		"in the background":  {mount: "exit 0", fails: true, wantOutput: "responds"},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			writeProgram(t, root+"/bin/mount", tt.mount)
			writeProgram(t, root+"/bin/findmnt", `[ "$1" = --fstab ] || exec test -e "${0%/*}/mount.done"
PATH=/usr/bin:/bin exec findmnt "$@"`)
			share := Mount{Source: "h:/a", Target: root + "/n", Type: "nfs", Options: "bg"}

			output, err := runWithFstab(t, root, tt.fstab, "ncn.mount", share.scriptArgs()...)

			require.Equal(t, tt.fails, err != nil, output)
			require.Contains(t, output, tt.wantOutput)
			fstab, err := os.ReadFile(root + "/fstab")
			require.NoError(t, err)
			require.Equal(t, tt.wantFstab, strings.ReplaceAll(string(fstab), root, "ROOT"))
		})
	}
}

// The stand-in for timeout acts as if each command had hung with the server and was killed.
func TestMountScriptGivesUpOnAServerThatHangs(t *testing.T) {
	root := t.TempDir()
	writeProgram(t, root+"/bin/timeout", "exit 137")
	writeProgram(t, root+"/bin/mount", "")
	writeProgram(t, root+"/bin/findmnt", "")
	share := Mount{Source: "h:/a", Target: root + "/n", Type: "nfs", Options: "hard"}

	output, err := runWithFstab(t, root, "", "ncn.mount", share.scriptArgs()...)

	require.EqualError(t, err, "exit status 65")
	require.Contains(t, output, "the server of ROOT/n responds")
}

package clustertest

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

// plugDisk gives the host a blank loop device of 16 MiB until the end of the test, and returns its
// path. The host has no device files for the other disks of this machine.
func (h systemdHost) plugDisk(t *testing.T) string {
	image := filepath.Join(t.TempDir(), "disk")
	h.runProgram(t, "", "truncate", "--size", "16M", image)
	device := strings.TrimSpace(h.runProgram(t, "", "losetup", "--find", "--show", image))

	// The kernel defers this until the device is closed, so a killed test leaves nothing behind.
	holder, err := os.Open(device)
	h.runProgram(t, "", "losetup", "--detach", device)
	require.NoError(t, err)
	t.Cleanup(func() {
		defer holder.Close()
		h.shell(t, "rm -f "+device)
	})

	h.shell(t, "mknod -m 600 "+device+" b $(tr : ' ' </sys/class/block/"+filepath.Base(device)+"/dev)")
	return device
}

// mountDisk mounts a new ext4 file system until the end of the test, and returns its device.
func (h systemdHost) mountDisk(t *testing.T, dir string) string {
	device := h.plugDisk(t)
	h.shell(t, "mkfs.ext4 -q -L data "+device+" && mkdir -p "+dir+" && mount "+device+" "+dir)
	t.Cleanup(func() { h.shell(t, "umount --lazy "+dir) })
	return device
}

func (h systemdHost) listDisks(t *testing.T) {
	blank, raw, mounted := h.plugDisk(t), h.plugDisk(t), h.mountDisk(t, "/mnt/data")
	h.shell(t, "echo orders | dd of="+raw+" conv=fsync")

	disks := h.runScript(t, "ncn.disks")
	mounts := h.runScript(t, "ncn.mounts")

	require.Contains(t, disks, "\nsignature "+blank+"\n")
	require.NotContains(t, disks, "\nnonzero "+blank+"\n")
	require.Contains(t, disks, "\nsignature "+raw+"\nnonzero "+raw+"\n")
	require.Contains(t, disks, "\nsignature "+mounted+" ext4\nlabel "+mounted+" data\n")
	require.Contains(t, mounts, "mounted /mnt/data "+mounted+" / ")
}

func (h systemdHost) locateVolumes(t *testing.T) {
	device := h.mountDisk(t, "/mnt/empty")
	h.shell(t, "mkdir /mnt/full && touch /mnt/full/file && ln -s full /mnt/link && ln -s loop /mnt/loop")

	tests := map[string]struct{ path, want string }{
		"new file system": {"/mnt/empty", "empty /mnt/empty"},
		"link":            {"/mnt/link", "link /mnt/link\ndata /mnt/full"},
		"device":          {device, "device " + device},
		"missing":         {"/mnt/missing/dir", "absent /mnt/missing/dir"},
		"below a file":    {"/mnt/full/file/dir", "absent /mnt/full/file/dir"},
		"unreadable":      {"/mnt/loop", "data /mnt/loop"},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			require.Contains(t, h.runScript(t, "ncn.volumes", "1", test.path), "\n"+test.want+"\n")
		})
	}
}

func (h systemdHost) findUnsavedFiles(t *testing.T) {
	h.shell(t, "mkdir /opt/shop && printf orders >'/opt/shop/a b' && printf 1 >'/opt/shop/new\nline'")

	unsaved := h.runScript(t, "ncn.unsaved", "1", "/usr")
	candidates := h.runScript(t, "ncn.rescue-list", "1", "/usr")
	archive := h.run(t, lifecycle.Command{
		Name: "ncn.rescue", Script: ncn.Scripts()["ncn.rescue"], Stdin: strings.NewReader("./opt/shop/a b\n"),
	})

	require.Contains(t, unsaved, "2 7 /opt/shop\t/opt/shop/a b\n")
	require.Regexp(t, `\ncomplete\n$`, unsaved)
	require.Regexp(t, `\nf 6 \d+ \d+ /opt/shop/a b\n`, candidates)
	require.Contains(t, candidates, " /opt/shop/new\x01line\n")
	require.Regexp(t, `\ncomplete\n$`, candidates)
	require.Equal(t, "orders", h.runProgram(t, archive, "tar", "--extract", "--to-stdout"))
}

// Standalone hosts cannot be restored, so the host lends its files to a fake worker.
func (h systemdHost) backUpAndRestore(t *testing.T) {
	const describeFiles = `cd /srv/shop
		find . -printf '%p %M %U:%G %l\n' -type f -printf '%p %n links, modified at %Ts\n'
		find . -type f -exec sh -c 'echo "$1" $(sha256sum <"$1") $(getfattr -dm - "$1")' sh {} ';'
		find . -type d -exec sh -c 'echo $(getfattr -dm - "$1")' sh {} ';'`
	describe := func(t *testing.T) []string { return slices.Sorted(strings.Lines(h.shell(t, describeFiles) + "\n")) }
	h.mountDisk(t, "/srv/shop/disk")
	h.shell(t, `set -e; cd /srv/shop
		mkdir -m 750 keys empty disk/db
		head -c 3000000 /dev/urandom >disk/db/large
		truncate --size 5M sparse
		for name in keys/id .hidden -rf 'back\slash' 'größer "$(id)"' "$(printf 'caf\351')"; do
			echo "$name" >"./$name"
		done
		ln keys/id hard
		ln -s keys/id link
		chown -hR 12:34 keys link disk
		chmod 2770 keys
		chmod 4755 .hidden
		setfacl -m u:7:rw keys/id
		setfacl -dm u:7:rx empty
		setfattr -n user.color -v blue sparse`)
	before := describe(t)

	site := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 1}).Site()
	site.PollInterval = 20 * time.Millisecond
	site.BackupPaths = map[lifecycle.Role][]string{ncn.Worker: {"/srv/shop"}}
	site.Exec = fileForwarder{Runner: site.Exec, host: h}
	require.NoError(t, ncn.Backup(h.ctx, site.Host("worker1")))

	damages := map[string]string{
		"all deleted":       "find . -mindepth 1 ! -name disk -delete",
		"content":           `for name in disk/db/large back* größer* caf*; do echo x >>"$name"; done`,
		"modes and owners":  "chmod 700 keys .hidden && chown -h 0:0 keys link disk/db",
		"other link target": "ln -sfn empty link",
		"other types":       "rm link sparse && touch link && ln -s keys sparse",
	}
	for name, damage := range damages {
		runOrStop(t, name, func(t *testing.T) {
			h.shell(t, "cd /srv/shop && "+damage)
			require.NotEqual(t, before, describe(t))

			require.NoError(t, ncn.Restore(h.ctx, site.Host("worker1")))

			require.Equal(t, before, describe(t))
		})
	}
}

// fileForwarder sends the scripts for backups and restores to the real host, others to the fake.
type fileForwarder struct {
	lifecycle.Runner
	host systemdHost
}

func (f fileForwarder) Run(ctx context.Context, n lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	switch c.Name {
	case "ncn.backup", "ncn.changed-files", "ncn.checksums", "ncn.file-users", "ncn.restore":
		return f.host.root.Run(ctx, f.host.guests[0].Node, c)
	}
	return f.Runner.Run(ctx, n, c)
}

package machine

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// The output is that of btrfs-progs 6.2. Of the read-only subvolumes, 262 is not a snapshot.
const btrfsOfSUSE = `[ "$4" = '/r 2' ] || exit 1
case $3 in
-rs) echo 'ID 264 gen 8 cgen 8 top level 257 otime 2027-01-05 12:24:01 path @/.snapshots/2/snapshot' ;;
-a) echo 'ID 260 gen 7 top level 256 path <FS_TREE>/@/old db
ID 262 gen 7 top level 256 path <FS_TREE>/@/archive
ID 264 gen 8 top level 257 path <FS_TREE>/@/.snapshots/2/snapshot
ID 267 gen 11 top level 263 path @/.snapshots/1/snapshot/machines' ;;
esac`

func TestMountsScriptListsSubvolumes(t *testing.T) {
	tests := map[string]struct{ btrfs, want string }{
		"listed": {btrfsOfSUSE, "subvolume /dev/sda1 260 @/old db\nsubvolume /dev/sda1 262 @/archive\n" +
			"subvolume /dev/sda1 267 @/.snapshots/1/snapshot/machines\n"},
		"btrfs fails": {"exit 1", "subvolume /dev/sda1 - /\n"},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			const first, second = `/r\x202 /dev/sda1 /@ u btrfs rw`, "/srv /dev/sda1 /@srv u btrfs rw"
			root := t.TempDir()
			writeFilesUnderRoot(t, root, map[string]string{
				"/bin/findmnt": "#!/bin/sh\n[ $1 = --fstab ] || printf '%s\\n' '" + first + "' '" + second + "'",
				"/bin/lsblk":   "#!/bin/sh\n",
				"/bin/btrfs":   "#!/bin/sh\n" + tt.btrfs,
			})

			output := runScriptUnderRoot(t, root, "ncn.mounts", "")

			require.Equal(t, "mounted "+first+"\nmounted "+second+"\n"+tt.want, output)
		})
	}
}

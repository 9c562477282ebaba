package vmtest_test

import (
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn"
)

// rebuildOnBlankDisks replaces all disks of a worker. The node gets the files of its last backup.
func (l *lab) rebuildOnBlankDisks() {
	const wwns = "lsblk --nodeps --noheadings --output WWN | sort"
	ctx := l.t.Context()
	before, oldDisks := l.sh(layout), l.sh(wwns)
	l.sh("echo kept >/root/.ssh/config")
	require.NoError(l.t, ncn.Backup(ctx, l.host(), ncn.Worker))
	require.NoError(l.t, l.vm.replaceDisks())

	require.NoError(l.t, ncn.Rebuild(ctx, l.host(), ncn.Worker, ncn.Unreachable()))
	l.isRebuilt(before)
	require.NotEqual(l.t, oldDisks, l.sh(wwns))
	require.Equal(l.t, "kept", l.sh("cat /root/.ssh/config"))
}

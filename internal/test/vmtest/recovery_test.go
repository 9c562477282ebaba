package vmtest_test

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// rebuildOnBlankDisks replaces all disks of a worker. The node gets the files of its last backup.
func (l *lab) rebuildOnBlankDisks() {
	const wwns = "lsblk --nodeps --noheadings --output WWN | sort"
	ctx := l.ctx
	before := l.runShell(listLayout)
	oldDisks := l.runShell(wwns)
	l.runShell("echo kept >/root/.ssh/config")
	require.NoError(l.t, ncn.Backup(ctx, l.ncnHost(), ncn.Worker))
	require.NoError(l.t, l.vm.replaceDisks())

	require.NoError(l.t, ncn.Rebuild(ctx, l.ncnHost(), ncn.Worker, ncn.Unreachable()))

	l.requireRebuilt(before)
	require.NotEqual(l.t, oldDisks, l.runShell(wwns))
	require.Equal(l.t, "kept", l.runShell("cat /root/.ssh/config"))
}

// rollBackBrokenImage installs an image that does not mount. The operator sees the failure on the
// console, cancels the rebuild, and rolls the node back.
func (l *lab) rollBackBrokenImage() {
	before := l.runShell(listLayout)
	l.runShell("echo kept >/root/.ssh/config")
	ctx := l.ctx
	spec := l.newRebuildSpec()
	spec.Image = &ncn.ImageRef{Path: "ncn-images/k8s", Version: brokenVersion}
	jobs := newJobService(l.site)
	id, err := jobs.Submit(ctx, spec)
	require.NoError(l.t, err)

	ended := make(chan error, 1)
	go func() { ended <- jobs.Execute(ctx, id) }()
	l.waitUntil("the new image fails", func() bool {
		console, _ := os.ReadFile(filepath.Join(l.vm.dir, "console.log"))
		return len(ended) > 0 || strings.Contains(string(console), "FAILED: the image does not mount")
	})

	// The first request cancels the wait for the boot, and a later one cancels the cleanup's wait.
	l.waitUntil("the rebuild ends", func() bool {
		_ = jobs.Cancel(ctx, id, "the image does not boot")
		return len(ended) > 0
	})
	require.ErrorIs(l.t, <-ended, lifecycle.Canceled)
	l.requireDisarmed()

	require.NoError(l.t, ncn.Rollback(ctx, l.ncnHost(), ncn.Worker, ncn.Unreachable()))

	l.requireRebuilt(before)
	require.Contains(l.t, l.runShell("cat /proc/cmdline"), "/ncn-images/k8s/0.1.109")
	require.Equal(l.t, "kept", l.runShell("cat /root/.ssh/config"))
}

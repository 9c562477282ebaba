package main

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// interruptLastMonth creates the job "old" for a command, as if its process had crashed after the
// given step a month ago.
func interruptLastMonth(t *testing.T, l *lab.Lab, step string, args ...string) {
	jobs := loadSite(t, l).Jobs()
	code, id, stderr := runInLab(l, append(args, "--detach")...)
	require.Equal(t, exitOK, code, stderr)
	id = strings.TrimSpace(id)
	status, err := jobs.Get(t.Context(), id)
	require.NoError(t, err)
	spec, err := job.SpecOf[ncn.Spec](status)
	require.NoError(t, err)
	require.NoError(t, jobs.Cancel(t.Context(), id, "only its spec is needed"))
	require.Error(t, jobs.Execute(t.Context(), id))

	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	lastMonth := engine.WithClock(func() time.Time { return time.Now().AddDate(0, 0, -30) })
	err = jobs.With(lastMonth, lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Step == step {
			interrupt()
		}
	})).Run(ctx, spec, job.WithID("old"))
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err), err)
}

func TestRebootDoesNotJoinLastMonthsJob(t *testing.T) {
	l := startLab(t, lab.Config{Workers: 2})
	reboot := []string{"reboot", "ncn-w001", "--confirm", "ncn-w001"}
	interruptLastMonth(t, l, "uncordon", reboot...)
	old := l.Cluster().Machine("ncn-w001").BootID()

	code, _, stderr := runInLab(l, reboot...)

	require.Equal(t, exitLocked, code, stderr)

	for _, command := range [][]string{{"continue", "old"}, reboot} {
		code, _, stderr = runInLab(l, command...)
		require.Equal(t, exitOK, code, stderr)
	}
	require.NotEqual(t, old, l.Cluster().Machine("ncn-w001").BootID())
}

func TestBackupFinishesLastMonthsJobAndMakesNewBackups(t *testing.T) {
	l := startLab(t, lab.Config{Workers: 2})
	backUp := []string{"backup", "ncn-w001,ncn-w002"}
	interruptLastMonth(t, l, "backup", backUp...)
	site := loadSite(t, l).NCN
	old, err := site.FindBackup(t.Context(), "ncn-w001")
	require.NoError(t, err)

	code, _, stderr := runInLab(l, backUp...)

	require.Equal(t, exitOK, code, stderr)
	newest, err := site.FindBackup(t.Context(), "ncn-w001")
	require.NoError(t, err)
	require.NotEqual(t, old, newest)
}

package main

import (
	"context"
	"io"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

type writerFunc func(text string)

func (f writerFunc) Write(p []byte) (int, error) {
	f(string(p))
	return len(p), nil
}

// runWithConfirmHook is like runInLab, but calls meanwhile while the confirmation prompt is being
// printed.
func runWithConfirmHook(t *testing.T, l *lab.Lab, meanwhile func(), args ...string) (code int, stderr string) {
	var all syncBuffer
	var once sync.Once
	hook := writerFunc(func(text string) {
		_, _ = all.Write([]byte(text))
		if strings.Contains(text, "Disks to erase") {
			once.Do(meanwhile)
		}
	})

	args = append([]string{"--site", l.SiteFile()}, args...)
	return run(t.Context(), args, strings.NewReader(""), io.Discard, hook, noEnv), all.String()
}

func TestNodeTakenDuringConfirmation(t *testing.T) {
	l := startLab(t, lab.Config{Workers: 2})
	submitOtherJob := func() {
		_, err := loadSite(t, l).Jobs().Submit(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"ncn-w001"}})
		require.NoError(t, err)
	}

	code, stderr := runWithConfirmHook(t, l, submitOtherJob, "rebuild", "ncn-w001", "--confirm", "ncn-w001")

	require.Equal(t, exitLocked, code, stderr)
	require.Empty(t, l.Cluster().Calls())
}

// The job keeps the disks that the user saw, so that the library refuses any others.
func TestConfirmedDisksAreInTheSpec(t *testing.T) {
	l := startLab(t, lab.Config{Workers: 3})

	code, id, stderr := runInLab(l, "rebuild", "ncn-w[001-002]", "--confirm", "lab:2", "--detach")

	require.Equal(t, exitOK, code, stderr)
	status, err := loadSite(t, l).Jobs().Get(t.Context(), strings.TrimSpace(id))
	require.NoError(t, err)
	spec, err := job.SpecOf[ncn.Spec](status)
	require.NoError(t, err)
	require.Len(t, spec.ExpectedDisks, 2)
	for _, disks := range spec.ExpectedDisks {
		require.Len(t, disks, 3)
		for _, disk := range disks {
			require.Contains(t, stderr, disk)
		}
	}
}

// The command line continues the job that a program began with a single-node operation.
func TestContinueJobOfAnOperation(t *testing.T) {
	l := startLab(t, lab.Config{Workers: 2})
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	s := loadSite(t, l).NCN
	s.Observer = func(e lifecycle.Event) {
		if e.Type == lifecycle.EventStep {
			interrupt()
		}
	}
	err := ncn.Reboot(ctx, s.Host("ncn-w001"))
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err), err)

	code, _, stderr := runInLab(l, "drain", "ncn-w001", "--confirm", "ncn-w001")
	require.Equal(t, exitLocked, code, stderr)

	code, stdout, stderr := runInLab(l, "continue", "ncn-w001")
	require.Equal(t, exitOK, code, stderr)
	require.Regexp(t, `(?m)^Job \S+: reboot done \(\S+\)$`, stdout)
}

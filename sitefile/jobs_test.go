package sitefile_test

import (
	"context"
	"encoding/json"
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

// A program that serves a site's jobs also runs those of other programs: of the library, of the
// server, and both kinds of sessions.
func TestJobsOfOtherPrograms(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	l, err := lab.Start(t.Context(), lab.Config{
		Dir: filepath.Join(t.TempDir(), "lab"), Masters: 1, Workers: 4, Speed: 1000,
	})
	require.NoError(t, err)
	defer func() { require.NoError(t, l.Close()) }()
	load := func() *sitefile.Site {
		s, err := sitefile.Load(l.SiteFile())
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, s.Close()) })
		return s
	}
	ctx := t.Context()
	var ids []string
	add := func(id string, err error) {
		t.Helper()
		require.NoError(t, err)
		ids = append(ids, id)
	}

	library := load().NCN
	add(job.New(library.Journal, ncn.Kind(library)).Submit(ctx,
		ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"ncn-w001"}}))

	server := load().Jobs()
	add(server.Submit(ctx, ncn.Spec{Op: ncn.OpBackup, Hosts: []string{"ncn-w002"}}))
	add(server.Submit(ctx, maintenance.Session{Hosts: []string{"ncn-w003"}, State: "MAINTENANCE", Workflow: "reboot",
		StartAt: maintenance.Time{Time: time.Now()}}))
	add(server.Submit(ctx, crus.Spec{StartingLabel: "compute-all", UpgradingLabel: "compute-booting",
		FailedLabel: "compute-failed", UpgradeStepSize: 40, UpgradeTemplateID: "compute-v2",
		WorkloadManagerType: "slurm"}))

	third := load().Jobs()
	serving, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() { ended <- third.Serve(serving) }()

	for _, id := range ids {
		last, err := third.Wait(ctx, id)
		require.NoError(t, err)
		require.Equal(t, lifecycle.StateDone, last.State, "%s %s", last.Kind, last.Message)
	}
	stop()
	require.NoError(t, <-ended)
	require.Empty(t, l.Violations())
}

// A maintenance session can rebuild masters, too.
func TestSessionRebuildsAMaster(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	l, err := lab.Start(t.Context(), lab.Config{
		Dir: filepath.Join(t.TempDir(), "lab"), Masters: 3, Workers: 3, Speed: 1000,
	})
	require.NoError(t, err)
	defer func() { require.NoError(t, l.Close()) }()
	require.NoError(t, l.Cluster().Machine("ncn-m002").PutFile("/root/.config/sat/sat.toml",
		fakes.File{Mode: 0o600, Data: []byte("content\n")}))
	s, err := sitefile.Load(l.SiteFile())
	require.NoError(t, err)
	defer s.Close()

	err = s.Jobs().Run(t.Context(),
		maintenance.Session{Hosts: []string{"ncn-m002", "ncn-w001"}, State: "MAINTENANCE", Workflow: "rebuild",
			StartAt: maintenance.Time{Time: time.Now()}})

	require.NoError(t, err)
	require.Equal(t, 2, l.Cluster().Machine("ncn-m002").Generation())
	require.Equal(t, 2, l.Cluster().Machine("ncn-w001").Generation())
	require.Empty(t, l.Violations())
}

// A server of jobs removes the records of runs that ended long ago, and keeps the others.
func TestOldRecordsAreRemoved(t *testing.T) {
	s, err := loadText(t, filepath.Join(t.TempDir(), "site.yaml"), validFile)
	require.NoError(t, err)
	ages := map[string]time.Duration{
		"old": 90*24*time.Hour + time.Hour, "recent": 90*24*time.Hour - time.Hour,
	}
	for id, age := range ages {
		now := func() time.Time { return time.Now().Add(-age) }
		jobs := job.New(s.Journal, idleKind()).With(engine.WithClock(now))
		require.NoError(t, jobs.Run(t.Context(), idleSpec{}, job.WithID(id)))
	}

	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- s.Jobs().Serve(ctx) }()

	require.Eventually(t, func() bool {
		_, err := s.Journal.Records(t.Context(), "old")
		return errors.Is(err, lifecycle.NotFound)
	}, time.Minute, 10*time.Millisecond)
	stop()
	require.NoError(t, <-ended)
	_, err = s.Journal.Records(t.Context(), "recent")
	require.NoError(t, err)
}

type idleSpec struct{}

func (idleSpec) JobKind() string { return "idle" }

// idleKind is a kind of job that does nothing on one host.
func idleKind() job.Kind {
	plan := func(context.Context, string) (*lifecycle.Plan, error) {
		idle := lifecycle.Step{ID: "none", Effect: lifecycle.Read, Do: func(context.Context) error { return nil }}
		return &lifecycle.Plan{Kind: "none", Target: "a", Steps: []lifecycle.Step{idle}}, nil
	}
	planner := func(ctx context.Context, _ string, _, _ json.RawMessage) (*lifecycle.Plan, error) {
		return plan(ctx, "a")
	}
	return job.Define(job.Definition[idleSpec, struct{}]{
		Rollout: func(string, idleSpec, struct{}) (*rollout.Rollout, error) {
			return &rollout.Rollout{Hosts: []string{"a"}, Plan: plan, Planner: planner}, nil
		},
	})
}

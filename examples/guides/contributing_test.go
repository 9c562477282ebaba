package guides

import (
	"context"
	"encoding/json"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/powertest"
)

func syncClockStep(site *ncn.Site, host string) lifecycle.Step {
	return lifecycle.Step{
		ID:      "sync-clock",
		Effect:  lifecycle.Idempotent,
		Summary: "set the clock of " + host,
		Help:    "Run chronyc sources on the node.",
		Do: func(ctx context.Context) error {
			_, err := site.Host(host).Exec(ctx, lifecycle.Command{Name: "site.sync-clock", Script: "chronyc makestep"})
			return err
		},
	}
}

func TestRebuildSyncsClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3})
		calls := 0
		cluster.HandleCommand("site.sync-clock", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
			calls++
			return nil
		})
		site := cluster.Site()
		site.Actions = []ncn.Action{{
			Name: "clock", Phase: ncn.Booted, Applies: ncn.Always,
			Do: ncn.Steps(func(task ncn.Task) []lifecycle.Step {
				return []lifecycle.Step{syncClockStep(site, task.Node.Name)}
			}),
		}}

		require.NoError(t, ncn.Rebuild(t.Context(), site.Host("ncn-w001"), ncn.Worker))
		require.Equal(t, 1, calls)
	})
}

type clockSpec struct {
	Hosts []string `json:"hosts"`
}

func (clockSpec) JobKind() string { return "clock" }

func newClockKind(site *ncn.Site) job.Kind {
	plan := func(_ context.Context, host string) (*lifecycle.Plan, error) {
		args, err := json.Marshal(host) // the journal stores Args
		steps := []lifecycle.Step{syncClockStep(site, host)}
		return &lifecycle.Plan{Kind: "clock.sync", Target: host, Args: args, Steps: steps}, err
	}
	planFromJournal := func(ctx context.Context, _ string, args, _ json.RawMessage) (*lifecycle.Plan, error) {
		var host string
		if err := json.Unmarshal(args, &host); err != nil {
			return nil, err
		}
		return plan(ctx, host)
	}

	return job.Define(job.Definition[clockSpec, struct{}]{
		Rollout: func(_ string, spec clockSpec, _ struct{}) (*rollout.Rollout, error) {
			return &rollout.Rollout{Hosts: spec.Hosts, Plan: plan, Planner: planFromJournal}, nil
		},
	})
}

func TestClockJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2})
		var synced []string
		cluster.HandleCommand("site.sync-clock", func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
			synced = append(synced, m.Name())
			return nil
		})
		site := cluster.Site()
		jobs := job.New(site.Journal, ncn.Kind(site), newClockKind(site))

		require.NoError(t, jobs.Run(t.Context(), clockSpec{Hosts: []string{"ncn-w001", "ncn-w002"}}))
		require.Equal(t, []string{"ncn-w001", "ncn-w002"}, synced)
	})
}

func TestPowerConformance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.New(fakes.Layout{Workers: 1})
		powertest.Run(t, powertest.Harness{
			Controller:   cluster.Power(), // replace it with your controller
			BMC:          power.BMC{Host: cluster.Machine("ncn-w001").BMC()},
			Timeout:      time.Minute,
			PollInterval: time.Second,
		})
	})
}

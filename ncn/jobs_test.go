package ncn_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// A job is driven by a process that did not create it, with the options that it was created with.
func TestJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Workers: 3, Masters: 1})
		site := w.Site()
		ctx, policy := t.Context(), rollout.Policy{Width: 2, PerGroup: 1}
		job, err := ncn.Job(ctx, site, ncn.Rebuild, []string{"ncn-w001", "ncn-w002"}, policy, ncn.Worker, ncn.Image("ncn-images/k8s", "0.1.110"))
		require.NoError(t, err)
		require.Equal(t, "ncn.rebuild", job.Kind)
		id, err := ncn.Jobs(site).Create(ctx, job)
		require.NoError(t, err)
		second, err := ncn.Job(ctx, site, ncn.Reboot, []string{"ncn-w003"}, policy)
		require.NoError(t, err)
		_, err = ncn.Jobs(site).Create(ctx, second)
		var held *lifecycle.LockedError
		require.ErrorAs(t, err, &held, "another job is open for workers")
		require.Equal(t, id, held.Run)

		other := ncn.Jobs(w.Site())
		serving, stop := context.WithCancel(ctx)
		served := make(chan error)
		go func() { served <- other.Serve(serving) }()
		var last rollout.Status
		watching, cancel := context.WithTimeout(ctx, 24*time.Hour)
		defer cancel()
		require.NoError(t, other.Watch(watching, id, func(s rollout.Status) error { last = s; return nil }))
		stop()
		require.NoError(t, <-served)
		require.Equal(t, lifecycle.Done, last.State, last.Message)
		require.Equal(t, policy, last.Policy)
		require.Equal(t, "x3000", last.Hosts.Hosts[0].Group)
		require.False(t, last.Hosts.Hosts[1].Started.Before(last.Hosts.Hosts[0].Ended), "one of a cabinet at a time")
		require.Equal(t, 2, w.Machine("ncn-w002").Generation())
		params, err := site.BSS.Get(ctx, "x3000c0s3b0n0")
		require.NoError(t, err)
		require.Contains(t, params.Kernel, "0.1.110")

		again, err := other.Rerun(ctx, id)
		require.NoError(t, err)
		require.NoError(t, other.Run(ctx, again))
		require.Equal(t, 3, w.Machine("ncn-w001").Generation())
		require.ErrorIs(t, other.Run(ctx, again), lifecycle.Precondition, "it has ended")
	})
}

// A job that could never run is refused before it is made.
func TestJobRefused(t *testing.T) {
	site := fakes.New(fakes.Layout{Workers: 1, Masters: 1}).Site()
	none := func(context.Context, ncn.Host, ...ncn.Option) error { return nil }
	_, err := ncn.Job(t.Context(), site, ncn.Reboot, []string{"ncn-m001"}, rollout.Policy{Width: 2})
	require.ErrorContains(t, err, "one master at a time")
	for name, c := range map[string]struct {
		verb ncn.Verb
		host string
		opt  ncn.Option
		want lifecycle.Kind
	}{
		"no role":         {ncn.Rebuild, "ncn-w001", ncn.Paths(), lifecycle.Invalid},
		"another role":    {ncn.Rebuild, "ncn-m001", ncn.Worker, lifecycle.Precondition},
		"unknown node":    {ncn.Reboot, "ncn-w009", ncn.Worker, lifecycle.NotFound},
		"a function":      {ncn.Reboot, "ncn-w001", ncn.Before("reboot", nil), lifecycle.Invalid},
		"another's verb":  {none, "ncn-w001", ncn.Worker, lifecycle.Invalid},
		"image not there": {ncn.Rebuild, "ncn-w001", ncn.Image("", ""), lifecycle.Invalid},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := ncn.Job(t.Context(), site, c.verb, []string{c.host}, rollout.Policy{}, c.opt)
			require.ErrorIs(t, err, c.want)
			require.Equal(t, lifecycle.Refused, lifecycle.StateOf(err))
		})
	}
}

package jobs_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/internal/test/sample"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

func skipNamespace(name string) ncn.DrainArgs {
	return ncn.DrainArgs{Namespaces: map[string]kube.Rule{name: {Action: kube.Skip}}}
}

// The fakes have their own rule for the pods that may stay on a node, in fakes/check_stop.go.
func TestFakesAcceptARebootWithEveryDrainSetting(t *testing.T) {
	sample.EachField(t, []string{"Without", "MustFinish"}, func(t *testing.T, args ncn.DrainArgs) {
		synctest.Test(t, func(t *testing.T) {
			cluster, _ := newClusterWithBatchPod(t)
			site := cluster.Site()
			site.Drain = args

			require.NoError(t, ncn.Reboot(t.Context(), site.Host("worker1")))
		})
	})
}

func TestSitesDrainPolicyReachesGatesPreviewsAndTimers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, hasPod := newClusterWithBatchPod(t)
		site := cluster.Site()
		site.Drain.MustFinish = []string{"app=render"}
		host := site.Host("worker1")
		reboot := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1"}}
		rig.PutFile(t, cluster, "worker1", "/run/reboot-required", "")
		timer := ncn.Timer{Site: site, Spec: reboot}

		prediction, err := ncn.PredictDrain(t.Context(), host)
		require.NoError(t, err)
		details, err := rig.ReadPreviewDetails(t.Context(), site, reboot)
		require.NoError(t, err)
		timerPreview, err := timer.Preview(t.Context())
		require.NoError(t, err)
		_, timerErr := timer.Run(t.Context())

		require.Len(t, prediction.RefusedPods(), 1)
		require.ErrorContains(t, details.Nodes[0].Err, "must finish first")
		require.Equal(t, &site.Drain, details.Drain)
		require.Equal(t, &site.Drain, ncn.PreviewDetailsOf(timerPreview).Drain)
		require.ErrorIs(t, timerErr, lifecycle.Deferred)
		require.ErrorContains(t, ncn.CheckSafeToDisrupt(t.Context(), host), "must finish first")
		require.ErrorContains(t, ncn.Reboot(t.Context(), host, ncn.NoDrain()), "must finish first")
		require.True(t, hasPod())
	})
}

func TestForceIgnoresTheSitesDrainPolicy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, _ := newClusterWithBatchPod(t)
		site := cluster.Site()
		site.Drain.MustFinish = []string{"app=render"}

		err := ncn.PowerCycle(t.Context(), site.Host("worker1"), ncn.Force("it hangs"))

		require.NoError(t, err)
	})
}

func TestMisspelledNamespaceInTheSitesDrainPolicyEvictsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, hasPod := newClusterWithBatchPod(t)
		site := cluster.Site()
		site.Drain = skipNamespace("bach")

		err := ncn.Drain(t.Context(), site.Host("worker1"))

		require.ErrorContains(t, err, "did you mean batch?")
		require.True(t, hasPod())
	})
}

func TestJobKeepsTheDrainPolicyWithWhichItWasSubmitted(t *testing.T) {
	spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1"}}
	changes := map[string]struct {
		before, after ncn.DrainArgs
		podStays      bool
	}{
		"removed": {before: skipNamespace("batch"), podStays: true},
		"added":   {after: skipNamespace("batch")}, // also the case of a job from an earlier release
	}
	resumptions := map[string]func(*testing.T, *job.Service) error{
		"executed":    func(t *testing.T, jobs *job.Service) error { return jobs.Execute(t.Context(), "j") },
		"resubmitted": func(t *testing.T, jobs *job.Service) error { return jobs.Run(t.Context(), spec, job.WithID("j")) },
		"continued with a waiver": func(t *testing.T, jobs *job.Service) error {
			require.NoError(t, jobs.Cancel(t.Context(), "j", "only an ended job can be changed"))
			require.Error(t, jobs.Execute(t.Context(), "j"))
			updated := spec
			updated.Waive = ncn.Waivers{"ceph-health": "no Ceph"}
			require.NoError(t, jobs.ContinueWith(t.Context(), "j", updated))
			return jobs.Execute(t.Context(), "j")
		},
	}
	for change, tt := range changes {
		for how, resume := range resumptions {
			t.Run("policy "+change+", job "+how, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					cluster, hasPod := newClusterWithBatchPod(t)
					site := cluster.Site()
					site.Drain = tt.before
					ctx, interrupt := context.WithCancel(t.Context())
					defer interrupt()
					err := rig.NewJobService(site).With(lifecycle.WithObserver(func(e lifecycle.Event) {
						if e.Type == lifecycle.EventResult && e.Node == "worker1" {
							interrupt()
						}
					})).Run(ctx, spec, job.WithID("j"))
					require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err), err)
					require.True(t, hasPod())

					site.Drain = tt.after
					err = resume(t, rig.NewJobService(site))

					require.NoError(t, err)
					require.Equal(t, tt.podStays, hasPod())
				})
			})
		}
	}
}

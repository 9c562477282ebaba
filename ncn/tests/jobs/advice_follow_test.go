package jobs_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestFirstRecommendationLeadsToAUsableCluster(t *testing.T) {
	workers := []string{"worker1", "ncn-w001"}
	kubeNodes := []string{"worker1", "ncn-w001", "master1", "ncn-m002"}
	allRoles := append([]string{"ncn-s001"}, kubeNodes...)

	type row struct {
		name  string
		nodes []string
		// arrange returns the job whose advice the operator reads.
		arrange func(*incident) string
	}
	rows := []row{
		{"bad image", allRoles, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			return failedJob
		}},
		{"bad image, interrupted", workers, func(in *incident) string {
			in.interruptAtBadImage()
			return failedJob
		}},
		{"bad image, interrupted, blocks another job", workers, func(in *incident) string {
			in.interruptAtBadImage()
			master := "master3"
			if in.HasCSM {
				master = "ncn-m003"
			}
			require.Error(in.T, in.Reboot(master, ncn.WithID(blockedJob)))
			return blockedJob
		}},
		{"bad image, step by step", []string{"ncn-w001"}, func(in *incident) string {
			in.BreakBootImage(in.NewSpec(ncn.OpSetBootParameters, in.node).Image.String())
			flow := in.RebuildOperations(in.node)
			in.RunAll(in.node, flow[:slices.Index(flow, ncn.OpReboot)]...)
			require.Error(in.T, in.run(failedJob, in.NewSpec(ncn.OpReboot, in.node)))
			return failedJob
		}},
		{"drained node blocks a job", workers, func(in *incident) string {
			in.RunAll(in.node, ncn.OpDrain)
			require.Error(in.T, in.run(blockedJob, in.NewSpec(ncn.OpReboot, in.peers...)))
			return blockedJob
		}},
		{"powered-off node blocks a reboot", workers, func(in *incident) string {
			in.RunAll(in.node, ncn.OpDrain, ncn.OpPowerOff)
			require.Error(in.T, in.Reboot(in.otherWorker(), ncn.WithID(blockedJob)))
			return blockedJob
		}},
		{"bad image, continued twice", kubeNodes, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			in.continueAndFail()
			in.continueAndFail()
			return failedJob
		}},
		{"bad image, installed again", workers, func(in *incident) string {
			spec := in.upgradeSpec()
			in.failWithBadImage(spec)
			in.continueAndFail()
			again := job.SubmitAdvice(spec.WithConsent(rig.ConsentToUnreachable(in.node)), "", "")
			again.Remedy = job.RemedyUpdate
			require.Error(in.T, in.take(failedJob, again))
			return failedJob
		}},
		{"bad image, canceled", workers, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			require.NoError(in.T, in.Jobs().Cancel(in.T.Context(), failedJob, "the image is bad"))
			return failedJob
		}},
		{"bad image, the next day", workers, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			in.Wait(24 * time.Hour)
			return failedJob
		}},
		{"bad image, turned off", workers, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			rig.CutPower(in.Cluster, in.node)
			return failedJob
		}},
		{"bad image, earlier image unknown", []string{"worker1"}, func(in *incident) string {
			in.failWithBadImage(in.NewSpec(ncn.OpUpgrade, "worker1", "worker2"))
			return failedJob
		}},
		{"bad image in a rebuild", workers, func(in *incident) string {
			spec := in.upgradeSpec()
			spec.Op = ncn.OpRebuild
			in.failWithBadImage(spec)
			return failedJob
		}},
		{"bad image blocks another job", workers, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			require.Error(in.T, in.Reboot(in.otherWorker(), ncn.WithID(blockedJob)))
			return blockedJob
		}},
		{"bad image on two nodes at once", workers, func(in *incident) string {
			spec := in.upgradeSpec()
			spec.Policy.MaxConcurrent = 2
			in.failWithBadImage(spec)
			return failedJob
		}},
		{"rolled back", kubeNodes, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			in.rollBack(ncn.Unreachable())
			return failedJob
		}},
		{"rolled back after a continue", workers, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			in.continueAndFail()
			in.rollBack(ncn.Unreachable())
			return failedJob
		}},
		{"rolled back after a skip", workers, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			require.NoError(in.T, in.Jobs().Skip(in.T.Context(), failedJob, in.node, "it does not boot"))
			in.rollBack(ncn.Unreachable())
			return failedJob
		}},
		{"rolled back in a pause", workers, func(in *incident) string {
			spec := in.upgradeSpec()
			in.After("uncordon", func() { _ = in.Jobs().Pause(in.T.Context(), failedJob, "the node is slow") })
			ctx, stop := context.WithTimeout(in.T.Context(), 3*time.Hour)
			defer stop()
			require.Error(in.T, in.Jobs().Run(ctx, spec, job.WithID(failedJob)))
			in.rollBack()
			return failedJob
		}},
		{"rebuilt with the old image", workers, func(in *incident) string {
			spec := in.upgradeSpec()
			old := in.runningImage()
			in.failWithBadImage(spec)
			host := in.Site.Host(in.node)
			role := in.RoleOf(in.node)
			require.NoError(in.T, ncn.Rebuild(in.T.Context(), host, role, rig.WithImage(old), ncn.Unreachable()))
			return failedJob
		}},
		{"rebuilt by another job", workers, func(in *incident) string {
			in.breakPowerOn()
			require.Error(in.T, in.run(failedJob, in.NewSpec(ncn.OpRebuild, in.node)))
			in.correct()
			in.RunAll(in.node, ncn.OpPowerOn, ncn.OpRebuild)
			return failedJob
		}},
		{"blocked drain", workers, func(in *incident) string {
			in.blockDrainAfterAnEviction()
			require.Error(in.T, in.run(failedJob, in.NewSpec(ncn.OpReboot, in.node, in.peers[0])))
			return failedJob
		}},
		{"failed rollback", workers, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			in.breakPowerOn()
			require.Error(in.T, ncn.Rollback(in.T.Context(), in.Site.Host(in.node), ncn.Worker, ncn.Unreachable()))
			return failedJob
		}},
		{"failed power-on", allRoles, func(in *incident) string {
			in.breakPowerOn()
			require.Error(in.T, in.run(failedJob, in.NewSpec(ncn.OpRebuild, in.node)))
			return failedJob
		}},
		{"failed power-on, the next day", kubeNodes, func(in *incident) string {
			in.breakPowerOn()
			require.Error(in.T, in.run(failedJob, in.NewSpec(ncn.OpRebuild, in.node)))
			in.Wait(24 * time.Hour)
			return failedJob
		}},
		{"failed power-on, step by step", []string{"ncn-w001", "ncn-m002", "ncn-s001"}, func(in *incident) string {
			flow := in.RebuildOperations(in.node)
			in.RunAll(in.node, flow[:slices.Index(flow, ncn.OpReboot)]...)
			in.breakPowerOn()
			require.Error(in.T, in.run(failedJob, in.NewSpec(ncn.OpReboot, in.node)))
			return failedJob
		}},
		{"failed power-on, step by step, the next day", []string{"ncn-w001"}, func(in *incident) string {
			flow := in.RebuildOperations(in.node)
			in.RunAll(in.node, flow[:slices.Index(flow, ncn.OpReboot)]...)
			in.breakPowerOn()
			require.Error(in.T, in.run(failedJob, in.NewSpec(ncn.OpReboot, in.node)))
			in.Wait(24 * time.Hour)
			return failedJob
		}},
		{"retired", workers, func(in *incident) string {
			in.failAndRetire(in.NewSpec(ncn.OpReboot, in.node))
			return failedJob
		}},
		{"retired in a job of several nodes", workers, func(in *incident) string {
			in.failAndRetire(in.NewSpec(ncn.OpReboot, in.node, in.peers[0]))
			return failedJob
		}},
		{"retired in a rebuild", workers, func(in *incident) string {
			in.failAndRetire(in.NewSpec(ncn.OpRebuild, in.node))
			return failedJob
		}},
		{"retired node blocks a single-node operation", workers, func(in *incident) string {
			in.failAndRetire(in.NewSpec(ncn.OpReboot, in.node))
			require.Error(in.T, in.Reboot(in.otherWorker(), ncn.WithID(blockedJob)))
			return blockedJob
		}},
		{"retired node blocks a job", workers, func(in *incident) string {
			in.failAndRetire(in.NewSpec(ncn.OpReboot, in.node))
			in.Site.Limits.DisruptionDeadline = 10 * time.Minute
			require.Error(in.T, in.run(blockedJob, in.NewSpec(ncn.OpReboot, in.peers...)))
			return blockedJob
		}},
		{"retired node keeps a job waiting", workers, func(in *incident) string {
			in.failAndRetire(in.NewSpec(ncn.OpReboot, in.node))
			ctx, stop := context.WithTimeout(in.T.Context(), 10*time.Minute)
			defer stop()
			require.Error(in.T, in.Jobs().Run(ctx, in.NewSpec(ncn.OpReboot, in.peers...), job.WithID(blockedJob)))
			return blockedJob
		}},
		{"retired after a bad image", workers, func(in *incident) string {
			in.failWithBadImage(in.upgradeSpec())
			in.retire()
			return failedJob
		}},
		{"retired after a kill", workers, func(in *incident) string {
			require.Error(in.T, in.InterruptAfter("boot", ncn.OpReboot, in.node))
			in.retire()
			return failedJob
		}},
	}

	killed := func(op ncn.Op, step string, nodes []string, wait time.Duration) row {
		return row{"killed " + string(op) + " after " + step + " " + wait.String(), nodes, func(in *incident) string {
			require.Error(in.T, in.InterruptAfter(step, op, in.node))
			in.Wait(wait)
			in.isRunStale = wait > time.Hour
			return failedJob
		}}
	}
	for _, step := range []string{"drain", "boot"} {
		rows = append(rows, killed(ncn.OpReboot, step, kubeNodes, time.Hour))
	}
	for _, step := range []string{"drain", "permit", "arm", "power-off", "power-on", "boot", "restore"} {
		rows = append(rows, killed(ncn.OpRebuild, step, kubeNodes, time.Hour))
		rows = append(rows, killed(ncn.OpRebuild, step, workers, 24*time.Hour))
	}

	// The quick level runs every third row, on one of its nodes in turn.
	for i, r := range level.SampleEvery(3, rows) {
		turn := i % len(r.nodes)
		for _, node := range level.Sample(r.nodes[turn:turn+1], r.nodes) {
			rig.Subtest(t, r.name+"/"+node, rig.LayoutWith(node), func(t *testing.T, f *rig.Fixture) {
				in := newIncident(f, node)
				jobID := r.arrange(in)

				in.requireRecovery(jobID)
			})
		}
	}
}

func TestAdviceAfterARollbackSparesTheOtherNodes(t *testing.T) {
	for _, node := range []string{"worker1", "ncn-w001"} {
		rig.Subtest(t, node, rig.LayoutWith(node), func(t *testing.T, f *rig.Fixture) {
			in := newIncident(f, node)
			in.failWithBadImage(in.upgradeSpec())
			in.continueAndFail()
			in.rollBack(ncn.Unreachable())

			for _, detail := range []job.Detail{job.WithSteps, job.WithOverview} {
				status, err := f.Jobs().Get(t.Context(), failedJob, detail)
				require.NoError(t, err)
				require.Equal(t, job.RemedyCancel, status.Advice[0].Remedy)
				_, hasFurtherStep := firstRecommendation(status.Advice[1:])
				require.False(t, hasFurtherStep)
			}

			require.NoError(t, f.Jobs().Cancel(t.Context(), failedJob, "the image is bad"))
			_, hasStep := firstRecommendation(in.adviceOn(failedJob))
			require.False(t, hasStep, "nothing undoes the cancel")
		})
	}
}

func TestAdviceOfABlockedJobDoesNotContinueAnUpgradeThatWasRolledBack(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		in := newIncident(f, "worker1")
		spec := in.upgradeSpec()
		ctx, stop := context.WithCancel(t.Context())
		f.Site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventResult && e.Step == "drain" && e.Node == "worker2" {
				stop()
			}
		}
		require.ErrorIs(t, f.Jobs().Run(ctx, spec, job.WithID(failedJob)), lifecycle.Canceled)
		in.rollBack(ncn.Spec{Policy: rollout.Policy{MaxConcurrent: 2}})
		require.ErrorAs(t, f.Reboot("master1", ncn.WithID(blockedJob)), new(*ncn.DisruptionLimitError))

		in.follow(blockedJob)

		require.Equal(t, rig.NeverReinstalled, f.Machine("worker2").Generation())
	})
}

func TestRollbackDuringARunningUpgradeRecommendsACancel(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		in := newIncident(f, "ncn-w001")
		spec := in.upgradeSpec()
		f.After("uncordon", sync.OnceFunc(func() { f.Kubernetes().Cordon("ncn-m003", "operator") }))
		ended := make(chan error)
		go func() { ended <- in.run(failedJob, spec) }()
		f.Wait(2 * time.Hour)
		in.rollBack()

		first, _ := firstRecommendation(in.adviceOn(failedJob))

		require.NoError(t, f.Jobs().Cancel(t.Context(), failedJob, "the image is bad"))
		require.ErrorIs(t, <-ended, lifecycle.Canceled)
		require.Equal(t, job.RemedyCancel, first.Remedy)
	})
}

func TestOverviewDoesNotRecommendAContinueThatMustFail(t *testing.T) {
	tests := map[string]func(*incident){
		"bad image": func(in *incident) { in.failWithBadImage(in.upgradeSpec()) },
		"retired":   func(in *incident) { in.failAndRetire(in.NewSpec(ncn.OpReboot, in.node)) },
	}

	for name, arrange := range tests {
		rig.Subtest(t, name, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			in := newIncident(f, "ncn-w001")
			arrange(in)

			status, err := f.Jobs().Get(t.Context(), failedJob, job.WithOverview)

			require.NoError(t, err)
			require.Equal(t, job.RemedyDetail, status.Advice[0].Remedy)
			_, hasStep := firstRecommendation(status.Advice)
			require.False(t, hasStep)
		})
	}
}

func TestRetriesDoNotEvictPodsForever(t *testing.T) {
	tests := map[string]struct {
		opts  []ncn.Option
		calls int
	}{
		"without an ID": {calls: 1},
		"with an ID":    {opts: []ncn.Option{ncn.WithID(failedJob)}, calls: 4},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			in := newIncident(f, "worker1")
			in.blockDrainAfterAnEviction()

			calls := 1
			for calls < 10 && lifecycle.KindOf(f.Reboot(in.node, tt.opts...)).Temporary() {
				calls++
				f.Wait(5 * time.Minute)
			}

			require.Equal(t, tt.calls, calls)
		})
	}
}

func TestAdviceOffersARollbackOfAnImageThatDoesNotBoot(t *testing.T) {
	for _, node := range []string{"worker1", "ncn-w001"} {
		rig.Subtest(t, node, rig.LayoutWith(node), func(t *testing.T, f *rig.Fixture) {
			in := newIncident(f, node)
			in.failWithBadImage(in.upgradeSpec())

			for range 3 {
				onJob := in.adviceOn(failedJob)
				require.Equal(t, job.RemedyCancel, onJob[0].Remedy)
				for _, list := range [][]job.Advice{onJob[1:], adviceForNode(t, f.Site, node)} {
					first, _ := firstRecommendation(list)
					require.Contains(t, string(first.Spec), `"op":"rollback"`)
					require.True(t, first.Conditional, "the node may only be slow")
				}
				in.continueAndFail()
			}
		})
	}
}

func TestAdviceEndsTheLockOfARetiredNode(t *testing.T) {
	rig.Subtest(t, "inventory of Nodes", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		in := newIncident(f, "worker1")
		f.Site = rig.PlainSite(f.Cluster)
		f.Site.Inventory = kube.Inventory{API: f.Kube()}
		in.failAndRetire(f.NewSpec(ncn.OpReboot, in.node))
		require.ErrorAs(t, f.Reboot("worker2", ncn.WithID(blockedJob)), new(*ncn.DisruptionLimitError))

		in.requireRecovery(blockedJob)
	})

	rig.Subtest(t, "timer", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		in := newIncident(f, "worker1")
		in.failAndRetire(f.NewSpec(ncn.OpReboot, in.node))
		timer := ncn.Timer{Site: f.Site, Name: "nightly", Spec: ncn.Spec{Op: ncn.OpReboot, Hosts: in.peers}}

		_, err := timer.Run(t.Context())
		var blocked *ncn.TimerBlockedError
		require.ErrorAs(t, err, &blocked)

		require.NoError(t, in.take("", blocked.Advice[0]))
		_, err = timer.Run(t.Context())
		require.NoError(t, err)
	})
}

func TestTimerDoesNotAdviseContinuingAJobOfAnotherJournal(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		in := newIncident(f, "worker1")
		f.BreakFirmware(in.node)
		timer := ncn.Timer{
			Site: f.SiteWithOtherJournal(),
			Name: "nightly",
			Spec: ncn.Spec{Op: ncn.OpReboot, Hosts: in.peers},
		}

		_, err := timer.Run(t.Context())

		var blocked *ncn.TimerBlockedError
		require.ErrorAs(t, err, &blocked)
		for _, a := range blocked.Advice {
			require.NotEqual(t, job.RemedyContinue, a.Remedy, "%+v", a)
		}
	})
}

func TestNodeThatBootsFromItsDisksDoesNotGetTheInstallersImage(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		in := newIncident(f, "worker1")
		details, err := rig.ReadPreviewDetails(t.Context(), f.Site, f.NewSpec(ncn.OpReboot, in.node))
		require.NoError(t, err)
		require.Empty(t, details.Nodes[0].NextImage, "the first system does not name its image")

		f.RunAll(in.node, ncn.OpUpgrade)
		f.Machine(in.node).Crash()
		states, err := f.Site.NodeStates(t.Context(), in.node)
		require.NoError(t, err)
		require.Empty(t, states[0].NextImage)
	})
}

package main

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/restapi"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// failPatchRun lets the update of job "first" break the application on host1. Until repair is
// called, the checks of the given stages fail there.
func (o operator) failPatchRun(hosts string, stages ...ncn.CheckStage) (repair func()) {
	isPatched, isBad := map[string]bool{}, true
	o.site.Actions = []ncn.Action{{
		Name: "update", Phase: ncn.Drained, Applies: ncn.OnRequest,
		Do: ncn.Func(func(_ context.Context, task ncn.Task) error {
			isPatched[task.Node.Name] = true
			return nil
		}),
	}}
	for _, stage := range stages {
		o.site.Checks = append(o.site.Checks, ncn.Check{
			Name: "app-" + string(stage), Before: stage, Applies: ncn.Always, Timeout: 10 * time.Second,
			Run: func(_ context.Context, task ncn.Task) error {
				if isBad && isPatched[task.Node.Name] {
					return errors.New("the application is down")
				}
				return nil
			},
		})
	}
	o.expectConfirmed(exitFailed, "maintain "+hosts+" --action update --id first")
	return func() { isBad = false }
}

func TestNewJobForTheHostsOfAFailedJobAdvisesAJobThatCanFinish(t *testing.T) {
	tests := map[string]struct{ selection, want string }{
		// The new job has taken over the host and its checks, and has stopped at the inhibitor.
		"the failed host is included": {"--all --reboot-if reboot-required --confirm lab:3", "continue second"},
		"the failed host is left out": {"host2 --max-unavailable 1 --confirm host2", "continue first"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			onPatchedHosts(t, func(o operator, _ *[]string) {
				repair := o.failPatchRun("--all", ncn.Return)
				o.Machine("host1").SetShutdownInhibitor("backup")

				const command = "maintain --action update --id second --timeout 30m "
				_, _, stderr := o.run(strings.Fields(command + tt.selection)...)

				require.NotContains(o.t, stderr, "--max-unavailable 2")
				require.NotContains(o.t, stderr, "has expired", "the job must not wait")
				next := parseAdvice(stderr).next
				require.Equal(o.t, tt.want, next[0])
				repair()
				o.Machine("host1").SetShutdownInhibitor("")
				o.expect(exitOK, next[0])
				for _, h := range o.getJob(strings.Fields(tt.want)[1]).Hosts {
					require.Equal(o.t, job.HostDone, h.State, h.Name)
				}
			})
		})
	}
}

// leaveActionUnfinished makes job "first" lose its connection during the patch of host1.
func (o operator) leaveActionUnfinished() {
	failure := lifecycle.Unknown.Errorf("the connection was lost")
	o.site.Actions[0].Do = ncn.Func(func(context.Context, ncn.Task) error { return failure })
	o.expectConfirmed(exitNeedsAttention, "maintain --all --action patch --id first")
	failure = nil
}

func TestNewJobThatDefersAFailedJobsHostAdvisesContinuingThatJob(t *testing.T) {
	onPatchedHosts(t, func(o operator, _ *[]string) {
		o.leaveActionUnfinished()

		const command = "maintain --all --action patch --id second --max-unavailable 2 --confirm lab:3"
		_, _, stderr := o.run(strings.Fields(command)...)

		require.Equal(o.t, job.HostDeferred, o.getJob("second").Hosts[0].State)
		next := parseAdvice(stderr).next
		require.Equal(o.t, []string{"continue first", "continue second"}, next)
		for _, step := range next {
			o.expectConfirmed(exitOK, step)
		}
	})
}

func TestJobThatWaitsForAnotherJobsFailedHostAdvisesContinuingThatJob(t *testing.T) {
	onPatchedHosts(t, func(o operator, _ *[]string) {
		repair := o.failPatchRun("host1", ncn.Return)
		jobs := job.New(o.site.Journal, ncn.Kind(o.site))
		spec := ncn.Spec{Op: ncn.OpMaintain, Hosts: []string{"host2", "host3"}, Actions: []ncn.Use{{Name: "update"}}}
		_, err := jobs.Submit(o.t.Context(), spec, job.WithID("second"))
		require.NoError(o.t, err)
		began := time.Now()
		o.runUntil(jobs, "second", func() bool { return time.Since(began) > 20*time.Minute })

		shown, _ := o.expect(exitOK, "show second")
		progress := getReply[restapi.JobProgress](o.t, o.newReadOnlyAPI(jobs), "/jobs/second")

		require.Regexp(o.t, "^continue first", parseAdvice(shown).next[0], shown)
		require.NotRegexp(o.t, "max-unavailable|higher limit", shown)
		require.Regexp(o.t, "^ncnctl continue first", strings.Join(progress.Next, "\n"))
		require.Zero(o.t, progress.Job.SuggestedLimit)
		repair()
		o.expectConfirmed(exitOK, "continue first")
		time.Sleep(time.Hour)
		require.Equal(o.t, lifecycle.StateDone, o.getJob("second").State)
	})
}

func TestNewJobIsRefusedIfOnlyTheFailedJobCanFinishItsHost(t *testing.T) {
	for name, start := range map[string]string{"at once": "", "scheduled": "--not-before 2000-01-01T00:05:00Z"} {
		t.Run(name, func(t *testing.T) {
			onPatchedHosts(t, func(o operator, _ *[]string) {
				o.leaveActionUnfinished()

				const command = "maintain --all --action patch --id second --timeout 10m --confirm lab:3 "
				_, stderr := o.expect(exitRefused, command+start)

				require.Len(o.t, o.listJobs(), 1)
				require.Equal(o.t, "continue first", parseAdvice(stderr).next[0])
				o.expectConfirmed(exitOK, "continue first")
			})
		})
	}
}

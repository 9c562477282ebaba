package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestContinueOfAJobThatErasesPromptsAgain(t *testing.T) {
	onCSMCluster(t, fakes.CSM12, func(o operator) {
		o.failJobAt("ncn-w002", "backup", "rebuild ncn-w001 ncn-w002 ncn-w003 --image ncn-images/k8s:0.1.110")
		id := o.newestJob().ID
		changes := len(o.Calls())

		_, stderr := o.expect(exitRefused, "continue "+id)

		require.Contains(o.t, stderr, "erased: ncn-w002, ncn-w003\n")
		require.Contains(o.t, stderr, "ncn-images/k8s/0.1.110")
		require.Len(o.t, o.Calls(), changes)

		o.expectConfirmed(exitOK, "continue "+id)
	})
}

func TestNodeThatCameUpLateIsLeftToItsJob(t *testing.T) {
	for _, host := range []string{"ncn-w002", "ncn-s002"} {
		t.Run(host, func(t *testing.T) {
			onCSMCluster(t, fakes.CSM16, func(o operator) {
				o.writeKeptFile(host, "mine")
				spec := ncn.Spec{
					Op:          ncn.OpRebuild,
					Role:        ncn.AnyRole,
					Hosts:       []string{host},
					BootTimeout: lifecycle.Duration(100 * time.Second),
				}
				jobs := job.New(o.site.Journal, ncn.Kind(o.site))
				require.ErrorIs(o.t, jobs.Run(o.t.Context(), spec, job.WithID("j")), lifecycle.Timeout)
				time.Sleep(24 * time.Hour) // the node comes up after the job has timed out
				fakeaccess.ClusterOf(o.Cluster).RunDueTimers()

				changes := len(o.Calls())
				stdout, _ := o.expect(exitOK, "show "+host)
				require.NotContains(o.t, stdout, "may be erased")
				require.NotRegexp(o.t, `ncnctl (rebuild|step)|--unreachable`, stdout)
				require.Equal(o.t, []string{"continue j"}, parseAdvice(stdout).next)

				states, err := o.site.NodeStates(o.t.Context(), host)
				require.NoError(o.t, err)
				require.Equal(o.t, "j", states[0].Problems[0].Job)

				_, _, stderr := o.run("doctor")
				require.Contains(o.t, parseAdvice(stderr).next, "show "+host)
				require.Len(o.t, o.Calls(), changes)

				o.expectConfirmed(exitOK, "continue j")
				o.requireInService(host, "mine")
				require.Equal(o.t, 2, o.Machine(host).Generation())
			})
		})
	}
}

// A suggested command that adds consent omits --confirm, so that the operator sees the prompt
// again.
func TestCommandsThatAddConsentPromptAgain(t *testing.T) {
	onCSMCluster(t, fakes.CSM12, func(o operator) {
		o.backUp("ncn-s002")
		o.turnOff("ncn-s002")
		o.turnOff("ncn-w002")

		alternatives := map[string]string{
			"rebuild ncn-w002 --confirm ncn-w002":                        "--unreachable ncn-w002 --from",
			"rebuild ncn-w002 --confirm=ncn-w002 --unreachable ncn-w002": "--from ncn-w002=none # .*loses",
			"rebuild ncn-s002 --confirm ncn-s002 --unreachable ncn-s002": "ncn-s002:osds=REASON # .*destroys",
		}
		for command, want := range alternatives {
			_, stderr := o.expect(exitRefused, command)
			require.Regexp(o.t, want, parseAdvice(stderr).alternativeText())
			require.NotContains(o.t, stderr, "--confirm")
		}
	})
}

// A rollback has since changed the job's failed node, so ncnctl first suggests canceling the job.
func TestJobThatARollbackHasOvertakenOffersOnlyACancel(t *testing.T) {
	onCSMCluster(t, fakes.CSM12, func(o operator) {
		o.failJobAt("ncn-w002", "restore", "rebuild ncn-w002 ncn-w003 --image ncn-images/k8s:0.1.110")
		id := o.newestJob().ID
		time.Sleep(time.Minute) // so that the rollback is the newer job
		o.expectConfirmed(exitOK, "rollback ncn-w002")

		next := o.expectConfirmed(exitFailed, "continue "+id)
		require.Len(o.t, next, 1)
		require.True(o.t, strings.HasPrefix(next[0], "cancel "+id), next)

		o.expectConfirmed(exitOK, "skip "+id+" ncn-w002 --reason reverted")
		o.expectConfirmed(exitFailed, "continue "+id)
		require.Equal(o.t, 1, o.Machine("ncn-w003").Generation())
		require.Equal(o.t, 3, o.Machine("ncn-w002").Generation(), "installed by the rebuild and the rollback only")
	})
}

func TestNoRepairIsAdvisedWithoutTheBackupStore(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.site.Limits.MaxUnavailable = 2
		o.expectConfirmed(exitOK, "drain ncn-w001")
		o.failJobAt("ncn-w002", "restore", "rebuild ncn-w002")
		o.site.BackupStoreID = "another"

		for _, host := range []string{"ncn-w001", "ncn-w002"} {
			stdout, _ := o.expect(exitOK, "show "+host)
			require.NotRegexp(o.t, `(?m)^(uncordon|step|rebuild)`, strings.Join(parseAdvice(stdout).commands(), "\n"))
			require.Contains(o.t, parseAdvice(stdout).hintText(), "should be the store")
		}
	})
}

func TestContinueOnlyEndsAJobThatIsCanceling(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		ctx := o.t.Context()
		jobs := job.New(o.site.Journal, ncn.Kind(o.site))
		id, err := jobs.Submit(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"ncn-w001"}})
		require.NoError(o.t, err)
		require.NoError(o.t, jobs.Cancel(ctx, id, "wrong rack"))

		_, stderr := o.expect(exitRefused, "continue "+id+" --detach")
		require.Contains(o.t, stderr, "still canceling")

		code, _, stderr := o.run("continue", id)
		require.NotEqual(o.t, exitOK, code)
		require.Contains(o.t, parseAdvice(stderr).alternatives, []string{"continue " + id})
		require.Equal(o.t, "canceled", o.newestJob().Activity)

		o.expectConfirmed(exitOK, "continue "+id)
	})
}

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// A job of any kind has an exit code and a next command in every state but success.
func TestExitCodeOfAJob(t *testing.T) {
	tests := []struct {
		state lifecycle.State
		hosts []job.HostState
		code  int
	}{
		{lifecycle.StateDone, []job.HostState{job.HostDone, job.HostSkipped}, exitOK},
		{lifecycle.StateDone, []job.HostState{job.HostDone, job.HostFailed}, exitPartial},
		{lifecycle.StateFailed, []job.HostState{job.HostRefused, job.HostWaiting}, exitRefused},
		{lifecycle.StateFailed, []job.HostState{job.HostRefused, job.HostFailed}, exitFailed},
		{lifecycle.StateFailed, []job.HostState{job.HostDone, job.HostRefused}, exitPartial},
		{lifecycle.StateFailed, []job.HostState{job.HostDone, job.HostSkipped}, exitPartial},
		{lifecycle.StateFailed, []job.HostState{job.HostDone, job.HostNeedsAttention}, exitNeedsAttention},
		{lifecycle.StateFailed, []job.HostState{job.HostFailed, job.HostUnknown}, exitNeedsAttention},
		{lifecycle.StateFailed, []job.HostState{job.HostWaiting, job.HostWaiting}, exitFailed},
		{lifecycle.StateCanceled, []job.HostState{job.HostCanceled, job.HostWaiting}, exitFailed},
		{lifecycle.StateOpen, []job.HostState{job.HostRunning, job.HostWaiting}, exitFailed},
		{lifecycle.StateOpen, []job.HostState{job.HostDone, job.HostRunning}, exitPartial},
	}
	for _, tt := range tests {
		t.Run(fmt.Sprint(tt.state, tt.hosts), func(t *testing.T) {
			status := job.Status{ID: "j", Kind: "firmware", Spec: []byte("{}"), State: tt.state}
			for i, state := range tt.hosts {
				status.Hosts = append(status.Hosts, job.HostStatus{Name: "ab"[i : i+1], State: state})
			}
			var stderr syncBuffer
			a := newApp(globalFlags{}, nil, strings.NewReader(""), io.Discard, &stderr, noEnv)

			code := a.printFailure(t.Context(), a.jobErrorWithAdvice(status, errors.New("stopped")))

			require.Equal(t, tt.code, code)
			if tt.code == exitOK {
				require.Empty(t, stderr.String())
				return
			}
			require.Equal(t, []string{"show j"}, parseFailure(t, stderr.String()).next)
		})
	}
}

// The suggested command creates a job with the same actions, checks, parameters and waivers as the
// failed one.
func TestAdviceToRebuildKeepsActionsAndChecks(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		trial := newTrial(o)
		old := ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{"ncn-w001"}, Role: ncn.AnyRole}
		old.Waive = ncn.Waivers{"postgres": "broken"}
		params := map[string]any{"version": "1.10", "slots": json.Number("2"), "mode": "fast"}
		old.Actions = []ncn.Use{{Name: "flash", Params: params}}
		old.Checks = []ncn.Use{{Name: "fabric", Params: params}}

		o.failAt("ncn-w001", "power-on")
		require.ErrorIs(o.t, trial.jobs.Run(o.t.Context(), old), lifecycle.Internal)
		_, shown, _ := o.run("show", trial.listJobs()[0].ID)
		o.clearFault()
		time.Sleep(time.Minute) // so that the next job is newer

		again := o.findCommand(slices.Concat(parseAdvice(shown).alternatives...), "rebuild ncn-w001")
		require.True(o.t, trial.typeCommand(strings.ReplaceAll(again, "'", "")+" --confirm ncn-w001"))

		spec, err := job.SpecOf[ncn.Spec](trial.listJobs()[0])
		require.NoError(o.t, err)
		spec.ExpectedDisks = nil // the confirmation adds them
		spec.Consent = nil       // the node is off
		require.Equal(o.t, old, spec)
	})
}

// ncnctl is missing the action of another program's job, so each of its commands would drop the
// action.
func TestNoAdviceToContinueTheJobOfAnotherProgram(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		trial := newTrial(o)
		o.failAt("ncn-w001", "action-flash")
		require.Error(o.t, trial.runJob("ncn-w001", ncn.Spec{Op: ncn.OpReboot}))
		o.site.Actions = nil

		_, stdout, _ := o.run("show", "ncn-w001")

		help := parseAdvice(stdout)
		require.Contains(o.t, help.hintText(), "is missing the action flash")
		require.Len(o.t, help.commands(), 1)
		require.Regexp(o.t, "^logs ", help.commands()[0])
	})
}

// failAction runs a command with an action "fw" that fails once, and returns the job's ID.
func (o operator) failAction(command string, phase ncn.Phase, failure error) string {
	o.site.Actions = []ncn.Action{{
		Name: "fw", Phase: phase, Applies: ncn.OnRequest,
		Do: ncn.Func(func(context.Context, ncn.Task) (err error) {
			err, failure = failure, nil
			return err
		}),
	}}

	code, _ := o.runConfirmed(command + " --action fw")
	require.NotEqual(o.t, exitOK, code)
	id := o.newestJob().ID
	time.Sleep(time.Minute) // so that the next job is newer
	return id
}

func TestAdviceNamesTheJobWithAPendingAction(t *testing.T) {
	for _, command := range []string{"uncordon", "drain", "power on"} {
		t.Run(command, func(t *testing.T) {
			onCSMCluster(t, fakes.CSM16, func(o operator) {
				failed := o.failAction("maintain ncn-w001", ncn.Drained, lifecycle.Internal)
				want := []string{"continue " + failed}

				_, next := o.runConfirmed(command + " ncn-w001")
				require.Equal(o.t, want, next)

				stdout, _ := o.expect(exitOK, "show ncn-w001")
				require.Equal(o.t, want, parseAdvice(stdout).next)
				require.Empty(o.t, parseAdvice(stdout).alternatives)

				o.expect(exitOK, want[0])
				require.NoError(o.t, ncn.CheckHealthy(o.t.Context(), o.Site().Host("ncn-w001")))
			})
		})
	}
}

func TestContinueOfANodeSelectsItsFailedRebootAfterPowerOn(t *testing.T) {
	tests := map[string]func(operator){
		"failed action": func(o operator) { o.failAction("reboot ncn-w002", ncn.Off, lifecycle.Internal) },
		"failed step": func(o operator) {
			o.failAt("ncn-w002", "boot-script")
			o.expect(exitFailed, "reboot ncn-w002 --confirm ncn-w002")
			o.clearFault()
			time.Sleep(time.Minute) // so that the next job is newer
		},
	}
	for name, failReboot := range tests {
		t.Run(name, func(t *testing.T) {
			onCSMCluster(t, fakes.CSM16, func(o operator) {
				failReboot(o)
				failed := o.newestJob().ID
				code, _ := o.runConfirmed("power on ncn-w002")
				require.Equal(o.t, exitOK, code)

				o.expectNoChange(exitRefused, "continue ncn-w002") // not confirmed
				o.expect(exitOK, "continue ncn-w002 --confirm ncn-w002")
				o.expect(exitOK, "show --watch "+failed)
				o.expectNoChange(exitRefused, "continue ncn-w002 --confirm ncn-w002")
			})
		})
	}
}

// A failed action on a drained node does not disrupt it, so only the cluster shows the cordon.
func TestNodeNameSelectsTheJobThatHoldsItsLock(t *testing.T) {
	for _, later := range []string{"backup ncn-w002", "uncordon ncn-w002"} {
		t.Run(later, func(t *testing.T) {
			onCSMCluster(t, fakes.CSM16, func(o operator) {
				failed := o.failAction("maintain ncn-w002", ncn.Drained, lifecycle.Internal)
				o.runConfirmed(later)
				require.NotEqual(o.t, failed, o.newestJob().ID)

				stdout, _ := o.expect(exitOK, "show ncn-w002")
				require.Contains(o.t, stdout, "Job "+failed)
				stdout, _ = o.expect(exitOK, "continue ncn-w002 --confirm ncn-w002")
				require.Contains(o.t, stdout, "Job "+failed)
			})
		})
	}
}

func TestCauseKeepsEveryLineOfAnActionsOutput(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.failAction("maintain ncn-w001", ncn.Drained, lifecycle.Internal.Errorf("its output:\nfirst\nsecond"))

		stdout, _ := o.expect(exitOK, "show ncn-w001")
		require.Contains(o.t, stdout, "its output:\n  | first\n  | second")

		_, stderr := o.expect(exitFailed, "show ncn-w001 --watch")
		require.Contains(o.t, stderr, "its output:\n  | first\n  | second")
	})
}

func TestAdviceWarnsThatContinueRepeatsAnActionWithAnUnknownOutcome(t *testing.T) {
	const warning = `Inspect the node first: .*runs the action again`

	t.Run("unknown outcome", func(t *testing.T) {
		onCSMCluster(t, fakes.CSM16, func(o operator) {
			o.failAction("maintain ncn-w001", ncn.Drained, lifecycle.Unknown.Errorf("the connection broke"))

			stdout, _ := o.expect(exitOK, "show ncn-w001")

			require.Regexp(o.t, `(?m)^ncn-w001: action fw: .*`+warning, parseAdvice(stdout).hintText())
		})
	})

	t.Run("definite failure", func(t *testing.T) {
		onCSMCluster(t, fakes.CSM16, func(o operator) {
			o.failAction("maintain ncn-w001", ncn.Drained, lifecycle.Internal)

			stdout, _ := o.expect(exitOK, "show ncn-w001")

			require.NotRegexp(o.t, warning, stdout)
		})
	})
}

// The new image does not boot, even after a continue. The operator then runs the suggested
// commands.
func TestAdviceRollsBackABadImageAndCancelsTheUpgrade(t *testing.T) {
	onKubeadmCluster(t, withBMCs, func(o operator) {
		o.expectConfirmed(exitOK, "rebuild worker1") // records the old image
		o.BreakBootImage("debian/14")
		o.expectConfirmed(exitFailed, "upgrade worker1 worker2 --image debian/14")
		_, next := o.runConfirmed("continue worker1")
		next = slices.DeleteFunc(next, func(line string) bool { return strings.HasPrefix(line, "logs ") })

		require.Equal(o.t, "rollback worker1 --unreachable worker1", next[1])
		require.Regexp(o.t, "^cancel ", next[0])

		o.expectConfirmed(exitOK, next[0])
		o.expectConfirmed(exitOK, next[1])

		require.NoError(o.t, ncn.CheckHealthy(o.t.Context(), o.site.Host("worker1")))
		require.Equal(o.t, 1, o.Machine("worker2").Generation())
	})
}

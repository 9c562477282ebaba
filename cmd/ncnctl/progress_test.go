package main

import (
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

// withDisplay starts the progress display for a job on worker1. The test sends it events, and
// inspects the screen.
func withDisplay(
	t *testing.T,
	setUp func(*app, *screen),
	test func(t *testing.T, s *screen, send func(lifecycle.Event)),
) {
	synctest.Test(t, func(t *testing.T) {
		s := new(screen)
		a := newApp(globalFlags{}, nil, strings.NewReader(""), io.Discard, s, noEnv)
		setUp(a, s)
		display := a.startDisplay()
		defer display.close()
		display.heading = "Rebooting worker1"
		display.handleEvent(lifecycle.Event{Type: lifecycle.EventJob, Job: "j", Total: 1, Time: time.Now()})

		test(t, s, func(e lifecycle.Event) {
			e.Job = "j"
			e.Run = "j-worker1"
			e.Node = "worker1"
			e.Time = time.Now()
			display.handleEvent(e)
		})
	})
}

func inPipe(*app, *screen)          {}
func inQuietPipe(a *app, _ *screen) { a.Quiet = true }
func onScreen(a *app, s *screen)    { s.attach(a) }
func inServer(a *app, _ *screen)    { a.name = "serve" }

func TestLogLimitsLinesAboutAWait(t *testing.T) {
	withDisplay(t, inPipe, func(t *testing.T, s *screen, send func(lifecycle.Event)) {
		send(lifecycle.Event{Type: lifecycle.EventStep, Step: "nexus-images"})

		// The message changes constantly for a minute.
		for i := range 1000 {
			send(lifecycle.Event{Type: lifecycle.EventWait, Step: "nexus-images", Detail: strings.Repeat("i", i%2+1)})
			time.Sleep(60 * time.Millisecond)
		}
		send(lifecycle.Event{Type: lifecycle.EventWait, Step: "nexus-images", Detail: "the last image"})
		time.Sleep(logRepeatAfter - time.Second)
		require.LessOrEqual(t, strings.Count(s.String(), "waiting for"), 7)
		require.Equal(t, 1, strings.Count(s.String(), "the last image"))

		time.Sleep(time.Minute)
		require.Equal(t, 2, strings.Count(s.String(), "the last image"), "a long wait is never silent")

		send(lifecycle.Event{Type: lifecycle.EventResult, Step: "nexus-images", Outcome: lifecycle.OutcomeDone})
		time.Sleep(time.Hour) // a wait that has ended is not repeated
		require.Equal(t, 2, strings.Count(s.String(), "the last image"))
		require.NotContains(t, s.String(), "\x1b")
	})
}

func TestQuietReportsOnlyLongWaits(t *testing.T) {
	withDisplay(t, inQuietPipe, func(t *testing.T, s *screen, send func(lifecycle.Event)) {
		send(lifecycle.Event{Type: lifecycle.EventStep, Step: "drain"})
		send(lifecycle.Event{Type: lifecycle.EventWait, Step: "drain", Detail: "a pod"})
		time.Sleep(logLongWaitAfter - time.Second)
		require.Empty(t, s.String())

		time.Sleep(time.Minute) // now the wait counts as long
		send(lifecycle.Event{Type: lifecycle.EventResult, Step: "drain", Outcome: lifecycle.OutcomeDone})
		send(lifecycle.Event{Type: lifecycle.EventHostEnd, Outcome: lifecycle.OutcomeDone})
		require.Regexp(t, `^\S+ worker1: Drain: waiting for a pod\n$`, s.String())
	})
}

func TestFailureIsShownDuringALongCleanup(t *testing.T) {
	for name, setUp := range map[string]func(*app, *screen){"pipe": inPipe, "quiet": inQuietPipe, "screen": onScreen} {
		t.Run(name, func(t *testing.T) {
			withDisplay(t, setUp, func(t *testing.T, s *screen, send func(lifecycle.Event)) {
				send(lifecycle.Event{
					Type: lifecycle.EventResult, Step: "flash", Outcome: lifecycle.OutcomeFailed, Detail: "no power",
				})
				send(lifecycle.Event{Type: lifecycle.EventStep, Step: "tidy"})
				time.Sleep(time.Hour) // the cleanup is still running

				require.Equal(t, 1, strings.Count(s.text(), "flash: no power"))
			})
		})
	}
}

func TestDeferredNodeIsNotCalledFailed(t *testing.T) {
	for name, setUp := range map[string]func(*app, *screen){"pipe": inPipe, "screen": onScreen} {
		t.Run(name, func(t *testing.T) {
			withDisplay(t, setUp, func(t *testing.T, s *screen, send func(lifecycle.Event)) {
				send(lifecycle.Event{
					Type: lifecycle.EventResult, Step: "drain", Outcome: lifecycle.OutcomeFailed, Detail: "a pod stays",
				})

				send(lifecycle.Event{Type: lifecycle.EventHostEnd, Outcome: lifecycle.OutcomeDeferred})
				time.Sleep(time.Hour) // the job works on other nodes

				require.Contains(t, s.text(), "a pod stays")
				require.NotContains(t, s.text(), "worker1 failed")
			})
		})
	}
}

func TestServerLogsTheCauseOfAFailure(t *testing.T) {
	withDisplay(t, inServer, func(t *testing.T, s *screen, send func(lifecycle.Event)) {
		send(lifecycle.Event{Type: lifecycle.EventHostEnd, Outcome: lifecycle.OutcomeFailed, Detail: "no power"})
		time.Sleep(time.Hour) // long enough for any repetition

		require.Equal(t, 1, strings.Count(s.String(), "no power"))
	})
}

func TestWarningsAreShownAndSanitized(t *testing.T) {
	for name, setUp := range map[string]func(*app, *screen){"pipe": inPipe, "screen": onScreen} {
		t.Run(name, func(t *testing.T) {
			withDisplay(t, setUp, func(t *testing.T, s *screen, send func(lifecycle.Event)) {
				send(lifecycle.Event{
					Type: lifecycle.EventResult, Step: "bmc-cleanup", Outcome: lifecycle.OutcomeDone, Warning: true,
					Detail: "the override\x1b[2J remains",
				})

				require.Contains(t, s.text(), "the override\uFFFD[2J remains")
			})
		})
	}
}

func TestTwoRebootsMakeAShortLog(t *testing.T) {
	atTerminal(t, func(o operator) {
		const command = "reboot worker1 worker2 --confirm lab:2"
		_, stderr := o.expect(exitOK, command)
		require.Less(o.t, strings.Count(stderr, "\n"), 40)
		require.NotContains(o.t, stderr, "untaint")

		_, stderr = o.expect(exitOK, command+" --verbose")
		require.Contains(o.t, stderr, "untaint")
	})
}

func TestTakingTurnsIsNotLogged(t *testing.T) {
	const workers = "reboot worker1 worker2 worker3 --confirm lab:3 "
	commands := map[string]string{
		"roles":          "reboot master1 master2 worker1 --confirm lab:3 --max-concurrent 2",
		"one role waits": "reboot master1 worker1 --confirm lab:2 --max-concurrent 2",
		"canary":         workers + "--max-concurrent 2 --canary 1",
		"limit":          workers + "--max-concurrent 2 --max-unavailable 1",
	}
	for name, command := range commands {
		t.Run(name+", in the command", func(t *testing.T) {
			atTerminal(t, func(o operator) {
				stdout, stderr := o.expect(exitOK, command)

				require.NotContains(o.t, stderr, "not starting")
				require.Equal(o.t, 1, strings.Count(stdout, "\n"), "the result does not repeat the log: %s", stdout)
			})
		})
		t.Run(name+", in a watch", func(t *testing.T) {
			atTerminal(t, func(o operator) {
				id := o.detach(command)
				o.serve()
				time.Sleep(time.Minute) // the first node is rebooting

				shown, _ := o.expect(exitOK, "show "+id)
				_, watched := o.expect(exitOK, "show --watch "+id)

				require.Contains(o.t, shown, "Taking turns: ")
				require.NotContains(o.t, shown, "Not starting")
				require.NotContains(o.t, watched, "not starting")
			})
		})
	}
}

func TestWaitForAnotherNodeIsLoggedWhileOwnNodesRun(t *testing.T) {
	const command = "reboot worker1 worker2 --confirm lab:2 --max-concurrent 2 --max-unavailable 2"
	t.Run("in the command", func(t *testing.T) {
		atTerminal(t, func(o operator) {
			o.Kubernetes().Cordon("worker3", "ops")

			_, stderr := o.expect(exitOK, command)

			require.Regexp(o.t, `not starting.*worker3`, stderr)
		})
	})
	t.Run("in a watch", func(t *testing.T) {
		atTerminal(t, func(o operator) {
			o.Kubernetes().Cordon("worker3", "ops")
			id := o.detach(command)
			o.serve()
			time.Sleep(time.Minute) // the first node is rebooting

			_, stderr := o.expect(exitOK, "show --watch "+id)

			require.Regexp(o.t, `not starting.*worker3`, stderr)
		})
	})
}

func TestPhasesOfActionsAndUnknownSteps(t *testing.T) {
	var steps []stepProgress
	const ids = "drain taint action-bios/copy action-bios/flash up-after-bios check-own boot-id settle-own unlock"
	for id := range strings.FieldsSeq(ids) {
		steps = append(steps, stepProgress{id: id, summary: "a summary"})
	}

	var titles []string
	for _, p := range groupIntoPhases(steps, stepid.Phaser{}) {
		titles = append(titles, p.title)
	}

	require.Equal(t, []string{"Drain", "Action bios", "Checks", "a summary", "Checks", "Cleanup"}, titles)
}

// A job can get more hosts between two polls of a watch.
func TestWatchReportsEachNodeOnce(t *testing.T) {
	first, second := job.HostStatus{Name: "a", State: job.HostDone}, job.HostStatus{Name: "b", State: job.HostDone}

	var ended []string
	var before job.Status
	for _, hosts := range [][]job.HostStatus{{first}, {second, first}, {second, first}} {
		now := job.Status{ID: "j", Hosts: hosts}
		for _, e := range listEventsBetween(before, now) {
			if e.Type == lifecycle.EventHostEnd {
				ended = append(ended, e.Node)
			}
		}
		before = now
	}

	require.Equal(t, []string{"a", "b"}, ended)
}

func TestTableShowsAFailureWhileTheNodeCleansUp(t *testing.T) {
	host := job.HostStatus{
		Name: "worker1", State: job.HostRunning, FailedStep: "flash", Message: "flash: no power",
	}

	require.Contains(t, describeHostProgress(host), host.Message)
}

func TestOnlyAStoppedRebuildMayLeaveItsNodeArmed(t *testing.T) {
	// stopAndPrint stops the command halfway, and returns what ncnctl prints about its node.
	stopAndPrint := func(o operator, command string) string {
		o.expect(exitFailed, command+" --confirm worker1 --timeout 90s")
		status, err := job.New(o.site.Journal).Get(o.t.Context(), o.newestJob().ID, job.WithSteps)
		require.NoError(o.t, err)

		var stderr strings.Builder
		newApp(globalFlags{}, nil, nil, io.Discard, &stderr, noEnv).printStatesOfRunningHosts(status)
		require.Contains(o.t, stderr.String(), "UNFINISHED")
		return stderr.String()
	}

	t.Run("reboot", func(t *testing.T) {
		atTerminal(t, func(o operator) { require.NotContains(o.t, stopAndPrint(o, "reboot worker1"), "armed") })
	})
	t.Run("rebuild", func(t *testing.T) {
		atTerminal(t, func(o operator) { require.Contains(o.t, stopAndPrint(o, "rebuild worker1"), "armed") })
	})
}

func TestRetriedNodeIsNotSaidToBeUntouched(t *testing.T) {
	host := job.HostStatus{Attempts: 1, Steps: []journal.StepStatus{{ID: "wipe", Disrupts: true}}}
	require.True(t, endedBeforeDisruption(host))

	host.Attempts = 2 // a retry clears the result of the step that failed
	host.Disrupted = true
	require.False(t, endedBeforeDisruption(host))
}

func TestProgressCountsOnlyNodes(t *testing.T) {
	hosts := []job.HostStatus{
		{Name: "before-job", State: job.HostDone, JobLevel: true},
		{Name: "worker1", State: job.HostDone},
		{Name: "after-job", State: job.HostRunning, JobLevel: true},
	}
	j := newJobProgress(lifecycle.Event{Total: len(hosts)}, job.Status{Hosts: hosts})
	display := progressDisplay{view: &checklistView{out: &console{w: io.Discard}}}

	display.endNode(j, &nodeProgress{name: "after-job"}, lifecycle.Event{Outcome: lifecycle.OutcomeDone})

	require.Equal(t, "1 of 1 done", j.describeCounts())
}

func BenchmarkChecklistOfManyNodes(b *testing.B) {
	j := &jobProgress{total: 5000}
	for range j.total {
		j.nodes = append(j.nodes, &nodeProgress{name: "cn", steps: []stepProgress{{id: "drain"}}})
	}
	view := checklistView{out: &console{w: io.Discard}}

	for b.Loop() {
		view.refresh([]*jobProgress{j}, time.Now())
	}
}

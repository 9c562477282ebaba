package main

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

// On a terminal, the job and each running host have a bar. Messages and ended hosts go above them.
func TestProgressBars(t *testing.T) {
	var out syncBuffer
	a := newApp(globalFlags{}, nil, strings.NewReader(""), &bytes.Buffer{}, &out, noEnv)
	a.isInteractive = true
	p := a.startProgressDisplay(t.Context(), nil)
	p.countEnded = func(string) int { return 1 }
	require.True(t, a.executing.Load(), "Ctrl-C waits for a safe point")
	ofJob := func(e lifecycle.Event) {
		e.Time, e.Job, e.Total = time.Now(), "j", 3
		p.handleEvent(e)
	}
	ofHost := func(host string, e lifecycle.Event) {
		e.Job = "j"
		e.Time, e.Run, e.Node, e.Total = time.Now(), "j-"+host, host, 14
		p.handleEvent(e)
	}
	ofJob(lifecycle.Event{Type: lifecycle.EventJob})
	ofHost("ncn-w002", lifecycle.Event{Type: lifecycle.EventPlan, Summary: "ncn.rebuild"})
	ofHost("ncn-w003", lifecycle.Event{Type: lifecycle.EventStep, Index: 7, Step: "power-off", Summary: "turn it off"})
	ofHost("ncn-w003", lifecycle.Event{
		Type: lifecycle.EventWait, Index: 7, Step: "power-off",
		Detail: "the BMC\x1b[2J" + strings.Repeat(" is busy", 20),
	})
	a.stderr.printf("a word")
	ofHost("ncn-w002", lifecycle.Event{Type: lifecycle.EventEnd, State: lifecycle.StateDone})
	ofJob(lifecycle.Event{
		Type: lifecycle.EventHostEnd, Node: "ncn-w002", Run: "j-ncn-w002", Index: 2, Outcome: lifecycle.OutcomeDone,
	})
	ofJob(lifecycle.Event{Type: lifecycle.EventWait, Detail: "no new start: paused"})
	p.close()
	require.False(t, a.executing.Load())
	a.stderr.printf("the end")

	text := out.String()
	require.Contains(t, text, "\x1b[3F\x1b[Ja word\n", "the three bars are erased first")
	require.Regexp(t, `\[Jncn-w002 .* done\n`, text)
	last := text[strings.LastIndex(text, "\x1b[J")+len("\x1b[J"):]
	require.Regexp(t, `^job +\[#{9}\.{5}\]  2/3 .* no new start: paused\n`+
		`ncn-w003 +\[#{7}\.{7}\]  7/14 .* waiting for the BMC\x{FFFD}\[2J.*…\nthe end\n$`, last)
	for line := range strings.Lines(last) {
		require.LessOrEqual(t, len([]rune(line)), 80, "%q", line)
	}
}

// A job can get more hosts between two polls of a watch.
func TestWatchPrintsOnlyChanges(t *testing.T) {
	var out syncBuffer
	a := newApp(globalFlags{}, nil, strings.NewReader(""), &bytes.Buffer{}, &out, noEnv)
	shown := map[string]string{}
	first, second := job.HostStatus{Name: "ncn-w001", State: job.HostWaiting}, job.HostStatus{
		Name: "ncn-w002", State: job.HostWaiting,
	}
	a.printJobStatusChanges(shown, job.Status{Hosts: []job.HostStatus{first}})
	a.printJobStatusChanges(shown, job.Status{Hosts: []job.HostStatus{second, first}})
	require.Regexp(t, `^\S+ ncn-w001 waiting\n\S+ ncn-w002 waiting\n$`, out.String())
}

// The reason of a wait is printed at once, after changes and every 30 s, but at most once a second.
func TestWaitMessagesAreRateLimited(t *testing.T) {
	var b progressBar
	began := time.Now()
	told := 0
	for _, c := range []struct {
		after time.Duration
		why   string
		want  bool
	}{
		{0, "image 1", true}, {40 * time.Millisecond, "image 2", false}, {80 * time.Millisecond, "image 3", false},
		{time.Second, "", true},
		{2 * time.Second, "image 3", false}, {30 * time.Second, "", false}, {31 * time.Second, "", true},
		{33 * time.Second, "image 4", true},
	} {
		now := began.Add(c.after)
		var line string
		if c.why == "" { // the clock
			line = b.waitLineIfDue(now)
		} else {
			line = b.applyEvent(lifecycle.Event{
				Type: lifecycle.EventWait, Time: now, Step: "nexus-images", Detail: c.why,
			})
		}
		require.Equal(t, c.want, line != "", "%v %q", c, line)
		if line != "" {
			told++
		}
	}
	require.Equal(t, 4, told)
	b.applyEvent(lifecycle.Event{Type: lifecycle.EventResult, Time: began, Step: "nexus-images"})
	require.Empty(t, b.waitLineIfDue(began.Add(time.Hour)), "it waits no more")
}

// With --quiet, a step that waits for longer than 30 s is told all the same.
func TestQuietReportsLongWaits(t *testing.T) {
	var out syncBuffer
	a := newApp(globalFlags{Quiet: true}, nil, strings.NewReader(""), &bytes.Buffer{}, &out, noEnv)
	p := a.startProgressDisplay(t.Context(), nil)
	began := time.Now()
	for _, e := range []lifecycle.Event{
		{Type: lifecycle.EventPlan, Summary: "ncn.validate"},
		{Type: lifecycle.EventStep, Step: "check-validate"},
		{Type: lifecycle.EventWait, Step: "check-validate", Detail: "a suite"},
		{Type: lifecycle.EventWait, Step: "check-validate", Detail: "another suite", Time: began.Add(time.Minute)},
		{
			Type: lifecycle.EventResult, Step: "check-validate", Outcome: lifecycle.OutcomeDone,
			Time: began.Add(time.Hour),
		},
		{Type: lifecycle.EventEnd, State: lifecycle.StateDone, Time: began.Add(time.Hour)},
	} {
		if e.Time.IsZero() {
			e.Time = began
		}
		e.Run, e.Node, e.Index, e.Total = "r", "ncn-w001", 1, 1
		p.handleEvent(e)
	}
	p.close()
	require.Regexp(t, `^\S+ ncn-w001 1/1 check-validate: waiting for another suite\n$`, out.String())
}

// A continued run may report the result of a step that another process has begun.
func TestResultOfAStepBegunElsewhereHasNoDuration(t *testing.T) {
	line := new(progressBar).applyEvent(lifecycle.Event{
		Type: lifecycle.EventResult, Time: time.Now(), Index: 6, Total: 12, Step: "boot",
		Outcome: lifecycle.OutcomeDone,
	})
	require.Equal(t, "6/12 boot: done", line)
}

func TestFailureIsShownWhileTheHostCleansUp(t *testing.T) {
	for _, quiet := range []bool{false, true} {
		var out syncBuffer
		a := newApp(globalFlags{Quiet: quiet}, nil, strings.NewReader(""), &bytes.Buffer{}, &out, noEnv)
		a.isInteractive = true
		p := a.startProgressDisplay(t.Context(), nil)
		p.handleEvent(lifecycle.Event{
			Type: lifecycle.EventResult, Step: "flash", Outcome: lifecycle.OutcomeFailed, Detail: "no power",
		})
		p.handleEvent(lifecycle.Event{Type: lifecycle.EventStep, Step: "tidy"})
		p.close()
		require.Contains(t, out.String(), "flash: failed: no power")
		require.Equal(t, !quiet, strings.Contains(out.String(), "flash FAILED; tidy"))
	}
	h := job.HostStatus{
		State: job.HostRunning, FailedStep: "flash", Message: "flash: no power", Steps: []journal.StepStatus{{}},
	}
	require.Contains(t, describeHostProgress(h), h.Message)
}

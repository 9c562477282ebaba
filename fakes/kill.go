package fakes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// AssertSurvivesKills fails the test unless a program can be killed at any step and then be started
// again. It catches a missing job ID, and an action that reboots a node each time it is repeated.
// Call it inside synctest.Test.
//
// It first runs the program without a kill. Then, for each step, it runs the program on a new
// cluster, kills it after the step's work but before the journal has the result, and calls it
// again. It also calls the program again after it has finished. The second call must succeed, and
// every node must have been booted and reinstalled as often as without the kill. If the cluster
// passed [Cluster.AssertInService] without a kill, it must pass after each kill too. The only
// accepted error is [lifecycle.ErrNeedsAttention], with which a job refuses to repeat a one-shot
// step.
//
// If a node is down or about to go down at the kill, the second call comes after the time of a
// boot. Otherwise, a repeated reboot would merge with the first one.
//
// newCluster is called for one cluster at a time, and should pass its argument to [NewCluster]. To
// add assertions for each cluster, register them with that argument's Cleanup. Each call of program
// gets a new [Cluster.Site], and must not replace its Journal. A program that changes nothing fails
// the test. AssertSurvivesKills stops at the first kill that fails, and names its step.
//
// The time grows with the square of the number of nodes that the program changes, so use two.
func AssertSurvivesKills(tb TB, newCluster func(TB) *Cluster, program func(context.Context, *ncn.Site) error) {
	tb.Helper()
	test := &killTest{tb: tb, newCluster: newCluster, program: program}
	if !test.runRound("without a kill", test.runUninterrupted) {
		return
	}

	// This kill goes first, because it shows a missing job ID most clearly.
	atEnd := "killed after its last step (" + test.steps[len(test.steps)-1].String() + "), and started again"
	if !test.runRound(atEnd, func(r *killRound) { test.killAndRepeat(r, killPoint{}) }) {
		return
	}
	for _, step := range test.steps {
		situation := "killed at step " + step.String() + ", and started again"
		if !test.runRound(situation, func(r *killRound) { test.killAndRepeat(r, step) }) {
			return
		}
	}
}

// killTest is one call of AssertSurvivesKills.
type killTest struct {
	tb         TB
	newCluster func(TB) *Cluster
	program    func(context.Context, *ncn.Site) error

	// What the program does without a kill.
	steps         []killPoint
	counts        map[string]bootCounts // by node
	endsInService bool
}

type bootCounts struct{ boots, installations int }

// countBoots counts a reboot from its beginning, because a program need not wait for its end.
func countBoots(c *Cluster) map[string]bootCounts {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()

	counts := map[string]bootCounts{}
	for name, m := range c.machines {
		count := bootCounts{boots: m.bootCount, installations: m.generation - 1}
		if m.isServing() {
			count.boots--
		}
		counts[name] = count
	}
	return counts
}

// timeToFinishReboots returns how long a reboot takes at most, or 0 if none can be under way.
func timeToFinishReboots(c *Cluster) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()

	for _, m := range c.machines {
		if !m.isServing() {
			return c.layout.PowerDelay + powerCycleOffTime + c.layout.POST + c.layout.Boot
		}
	}
	return 0
}

// runRound calls run with a new cluster, and reports whether the round has passed.
func (k *killTest) runRound(situation string, run func(*killRound)) (hasPassed bool) {
	k.tb.Helper()
	r := &killRound{}
	// The report is deferred, because a handler's t.Fatal ends the goroutine.
	defer func() {
		k.tb.Helper()
		failures := r.finish()
		for _, failure := range failures {
			k.tb.Errorf("%s: %s", situation, failure)
		}
		hasPassed = len(failures) == 0
	}()

	r.cluster = k.newCluster(r)
	run(r)
	for _, violation := range r.cluster.Check() { // newCluster may have used New
		r.Errorf("%s", violation)
	}
	return
}

func (k *killTest) runUninterrupted(r *killRound) {
	p := newProcess(r.cluster, killPoint{})
	if err := p.run(k.program); err != nil {
		r.Errorf("the program fails: %v", err)
		return
	}
	if !p.hasBegunChange || len(p.steps) == 0 {
		r.Errorf("the program runs no step that changes anything; it must start a job with the journal of " +
			"the site that it is given, on a cluster that needs the work")
		return
	}

	k.steps = p.steps
	k.counts = countBoots(r.cluster)
	k.endsInService = len(r.cluster.listUnfinishedWork()) == 0
}

// killAndRepeat kills the program at a step, or after its end if the step is zero.
func (k *killTest) killAndRepeat(r *killRound, step killPoint) {
	first := newProcess(r.cluster, step)
	err := first.run(k.program)
	if step == (killPoint{}) {
		step = k.steps[len(k.steps)-1]
	}
	if !slices.Contains(first.steps, step) {
		r.Errorf("the program was not killed, because it returned %v before that step; each call of "+
			"newCluster must return a new cluster, on which the program runs the same steps", err)
		return
	}

	time.Sleep(timeToFinishReboots(r.cluster))
	err = newProcess(r.cluster, killPoint{}).run(k.program)
	if err != nil && !errors.Is(err, lifecycle.ErrNeedsAttention) {
		r.Errorf("the program fails: %v", err)
	}
	k.compareCounts(r, err == nil)
	if err == nil && k.endsInService {
		r.cluster.AssertInService(r)
	}
}

// compareCounts compares each node with the uninterrupted run. A program that has not finished may
// have done less.
func (k *killTest) compareCounts(r *killRound, hasFinished bool) {
	differs := func(got, want int) bool {
		if hasFinished {
			return got != want
		}
		return got > want
	}
	counts := countBoots(r.cluster)
	for _, m := range r.cluster.Machines() {
		got, want := counts[m.Name()], k.counts[m.Name()]
		switch {
		case differs(got.installations, want.installations):
			r.Errorf("%s was erased %s, but %s without a kill", m.Name(),
				describeTimes(got.installations), describeTimes(want.installations))
		case differs(got.boots, want.boots):
			r.Errorf("%s was rebooted %s, but %s without a kill", m.Name(),
				describeTimes(got.boots), describeTimes(want.boots))
		}
	}
}

func describeTimes(n int) string {
	switch n {
	case 1:
		return "once"
	case 2:
		return "twice"
	}
	return fmt.Sprintf("%d times", n)
}

// killRound is the [TB] of one cluster. It collects the failures, so that each can name the kill.
type killRound struct {
	cluster *Cluster

	mu       sync.Mutex
	failures []string
	cleanups []func()
}

func (*killRound) Helper() {}

func (r *killRound) Errorf(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if failure := fmt.Sprintf(format, args...); !slices.Contains(r.failures, failure) {
		r.failures = append(r.failures, failure)
	}
}

func (r *killRound) Cleanup(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cleanups = append(r.cleanups, f)
}

// finish runs the cleanups, newest first, and returns all failures.
func (r *killRound) finish() []string {
	r.mu.Lock()
	cleanups := r.cleanups
	r.mu.Unlock()
	for _, cleanup := range slices.Backward(cleanups) {
		cleanup()
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failures
}

package fakes

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// killPoint identifies a step across clusters. It has no run ID, because that may be random.
type killPoint struct {
	step    string
	node    string // empty for a step of the whole job
	repeats int    // earlier results of the same step on the node, as in an earlier job
}

func (p killPoint) String() string {
	text := p.step
	if p.node != "" {
		text += " on " + p.node
	}
	if p.repeats > 0 {
		text += fmt.Sprintf(" (occurrence %d)", p.repeats+1)
	}
	return text
}

// process simulates one start of a program. It is the program's journal, and so sees each step.
type process struct {
	*journal.Process
	cluster *Cluster
	nodes   map[string]bool
	diesAt  killPoint // zero if the process is not killed
	cancel  context.CancelFunc
	isDead  atomic.Bool

	mu             sync.Mutex
	runs           map[string]bool // the runs that the process has started, without the jobs
	steps          []killPoint
	hasBegunChange bool
}

func newProcess(c *Cluster, diesAt killPoint) *process {
	p := &process{
		Process: c.journal.Process("the program"), cluster: c, diesAt: diesAt,
		nodes: map[string]bool{}, runs: map[string]bool{},
	}
	for _, m := range c.Machines() {
		p.nodes[m.Name()] = true
	}
	return p
}

// run returns once the program has returned, which even a killed program must do.
func (p *process) run(program func(context.Context, *ncn.Site) error) error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	defer p.Kill()
	p.cancel = cancel

	// A dead process runs no deferred cleanup, even one that ignores the cancellation.
	before, after := p.cluster.currentHooks()
	defer p.cluster.OnCall(before, after)
	p.cluster.OnCall(func(call Call) error {
		switch {
		case p.isDead.Load():
			return lifecycle.Canceled.Errorf("the program was killed")
		case before != nil:
			return before(call)
		}
		return nil
	}, after)

	site := p.cluster.Site()
	site.Journal = p
	return program(ctx, site)
}

// Append implements [journal.Journal]. The result of the fatal step is not written.
func (p *process) Append(ctx context.Context, lease journal.Lease, rec journal.Record) error {
	if !p.isDead.Load() && p.noteRecord(lease, rec) {
		p.isDead.Store(true)
		p.Kill()
		p.cancel()
	}
	return p.Process.Append(ctx, lease, rec)
}

// noteRecord reports whether the record is the result of the step at which the process dies.
func (p *process) noteRecord(lease journal.Lease, rec journal.Record) (isFatal bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if rec.Plan != nil && !journal.IsJob(rec.Plan.Kind) {
		p.runs[lease.Run] = true
	}
	if !p.runs[lease.Run] { // A job's own records only repeat the results of its runs.
		return false
	}
	if rec.Type == journal.RecordIntent {
		p.hasBegunChange = true
	}
	if rec.Type != journal.RecordResult {
		return false
	}

	point := killPoint{step: rec.Step}
	if p.nodes[lease.Target] {
		point.node = lease.Target
	}
	for slices.Contains(p.steps, point) {
		point.repeats++
	}
	p.steps = append(p.steps, point)
	return point == p.diesAt
}

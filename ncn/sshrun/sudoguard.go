package sshrun

import (
	"context"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
)

const (
	// sudoTurn is how long a node whose sudo hangs can keep the other nodes waiting. PAM reports a
	// wrong password after two or three seconds.
	sudoTurn = 10 * time.Second
	// sudoMemory is how long a failure stops the commands outside jobs. pam_faillock forgets it
	// after the same time (fail_interval), so that status queries alone never lock an account.
	sudoMemory = 15 * time.Minute
)

// sudoGuard limits each job to one failed authentication. An account is locked after a few, and
// the nodes may share it, so they authenticate one at a time, and not at all after a failure.
type sudoGuard struct {
	turn chan struct{} // has room for one authentication

	mu         sync.Mutex
	isLetIn    map[string]bool // by node: its last sudo has needed no password
	lastFailed *sudoFailure
}

func newSudoGuard() *sudoGuard {
	return &sudoGuard{turn: make(chan struct{}, 1), isLetIn: map[string]bool{}}
}

// sudoFailure is a failed authentication.
type sudoFailure struct {
	node     string
	password lifecycle.Secret // what Config.SudoPassword had for the node
	cause    error
	at       time.Time
	hasJob   bool // it has been charged to a job
}

// jobSudo is the state of one job's execution. sudoGuard.mu protects it.
type jobSudo struct {
	hasBegun bool
	failure  *sudoFailure
}

// findFailure returns the failure that stops the commands of ctx, or nil.
func (g *sudoGuard) findFailure(ctx context.Context) *sudoFailure {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.lastFailed != nil && time.Since(g.lastFailed.at) >= sudoMemory {
		g.lastFailed = nil
	}
	execution := jobscope.OfExecution(ctx)
	if execution == nil {
		return g.lastFailed
	}

	// A job is previewed and submitted before it executes, so it inherits a failure from that time.
	job := execution.Value[jobSudo](g)
	if !job.hasBegun && g.lastFailed != nil && !g.lastFailed.hasJob {
		g.lastFailed.hasJob = true
		job.failure = g.lastFailed
	}
	job.hasBegun = true
	return job.failure
}

func (g *sudoGuard) recordFailure(ctx context.Context, f *sudoFailure) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if execution := jobscope.OfExecution(ctx); execution != nil {
		f.hasJob = true
		*execution.Value[jobSudo](g) = jobSudo{hasBegun: true, failure: f}
	}
	g.lastFailed = f
	delete(g.isLetIn, f.node)
}

func (g *sudoGuard) recordSuccess(node string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.lastFailed != nil && g.lastFailed.node == node {
		g.lastFailed = nil
	}
}

func (g *sudoGuard) setLetIn(node string, isLetIn bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.isLetIn[node] = isLetIn
}

func (g *sudoGuard) wasLetIn(node string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.isLetIn[node]
}

// takeTurn waits until no other node is authenticating. It returns nil if ctx ends first.
func (g *sudoGuard) takeTurn(ctx context.Context) *turn {
	select {
	case g.turn <- struct{}{}:
		release := func() { <-g.turn }
		return &turn{expiry: time.AfterFunc(sudoTurn, release), release: release}
	case <-ctx.Done():
		return nil
	}
}

// turn is the right to authenticate, until it expires. A nil turn has already ended.
type turn struct {
	expiry  *time.Timer
	release func()
}

// renew restarts the turn's time. It reports false if the turn has ended.
func (t *turn) renew() bool {
	if t == nil || !t.expiry.Stop() {
		return false
	}
	t.expiry.Reset(sudoTurn)
	return true
}

func (t *turn) end() {
	if t != nil && t.expiry.Stop() {
		t.release()
	}
}

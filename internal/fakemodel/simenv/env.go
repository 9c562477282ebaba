// Package simenv connects the models of single services to the simulated cluster: all models share
// one lock, one clock, the injected faults and the list of violations.
package simenv

import (
	"context"
	"sync"

	"github.com/ncnkit/lifecycle"
)

// Env is the cluster as a model sees it. The lock protects the state of all models.
type Env struct {
	sync.Locker
	*Clock

	// RunCall executes a client's call with hooks and injected faults, and records the call.
	// RunCall takes the lock, and runs the due timers before the effect.
	RunCall func(ctx context.Context, call Call, effect func(*Call) error) error
	// AddViolation records a broken invariant. The caller holds the lock.
	AddViolation func(invariant, format string, args ...any)
}

// Call is a client's call to a model. See fakes.Call for the fields.
type Call struct {
	Op, Host, Name, Detail string
	Writes                 bool

	By    lifecycle.Execution // set by RunCall: the run and step that made the call
	Stale bool                // set by RunCall: a read must return the state before the last write
}

// Key is the argument of the Internals methods of package fakes. Only this module can name the
// type, so those methods are not part of the public API.
type Key struct{ _ struct{} }

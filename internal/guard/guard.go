// Package guard turns a panic in a caller's function into an error, so that the program continues
// and releases its locks. It does the same for runtime.Goexit, which t.Fatal calls, so that a
// failed assertion in a callback does not hang its test.
package guard

import (
	"context"
	"fmt"
	"path"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
)

// Call calls f, and turns a panic or a Goexit into an error with a stack trace. what names f in the
// error. If the caller may ignore or retry the error, use [CallContext], so that t.Fatal still
// fails the operation.
func Call(what string, f func() error) error { return CallContext(context.Background(), what, f) }

// CallContext is like [Call], and also reports a Goexit to the operation of ctx: see [Exited].
func CallContext(ctx context.Context, what string, f func() error) error {
	result := make(chan error, 1)
	Go(ctx, what, f, func(err error) { result <- err }) // Goexit cannot be recovered, so f gets a goroutine
	return <-result
}

// Go is like [CallContext], but does not wait. It passes the result to done, however f ends.
func Go(ctx context.Context, what string, f func() error, done func(error)) {
	go run(ctx, what, f, done)
}

// Recover is like [Call], but leaves a Goexit to an outer guard, for callers that have no context
// and ignore the error.
func Recover(what string, f func() error) (err error) {
	run(context.Background(), what, f, func(result error) { err = result })
	return err
}

func run(ctx context.Context, what string, f func() error, done func(error)) {
	var err error
	hasReturned := false
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%s panicked: %v; stack: %s", what, r, formatPanicStack())
		} else if !hasReturned {
			err = fmt.Errorf("%s ended its goroutine, as t.Fatal does; stack: %s", what, formatPanicStack())
			firstExit(ctx).CompareAndSwap(nil, new(err))
		}
		done(err)
	}()

	err = f()
	hasReturned = true
}

type exitKey struct{}

// WithOperation returns a context that remembers the first Goexit in its calls. An operation within
// another one shares that record.
func WithOperation(ctx context.Context) context.Context {
	return context.WithValue(ctx, exitKey{}, firstExit(ctx))
}

// Exited returns the error of the first Goexit in the operation of ctx, or nil. The operation must
// then fail, even if it would tolerate or retry an error from the same function.
func Exited(ctx context.Context) error {
	if err := firstExit(ctx).Load(); err != nil {
		return *err
	}
	return nil
}

func firstExit(ctx context.Context) *atomic.Pointer[error] {
	if first, ok := ctx.Value(exitKey{}).(*atomic.Pointer[error]); ok {
		return first
	}
	return new(atomic.Pointer[error])
}

// Group is like sync.WaitGroup, but passes a Goexit on to the goroutine that waits, which would
// otherwise mistake the missing result for a success.
type Group struct {
	all        sync.WaitGroup
	unfinished atomic.Int64
}

// Go calls f in a new goroutine.
func (g *Group) Go(f func()) {
	g.unfinished.Add(1)
	g.all.Go(func() {
		f()
		g.unfinished.Add(-1)
	})
}

// Wait waits for all functions. If one of them has called runtime.Goexit, so does Wait.
func (g *Group) Wait() {
	g.all.Wait()
	if g.unfinished.Load() > 0 {
		runtime.Goexit()
	}
}

// formatPanicStack returns the stack frames between Call and the recovered panic on one line,
// innermost first.
func formatPanicStack() string {
	pc := make([]uintptr, 64)
	frames := runtime.CallersFrames(pc[:runtime.Callers(3, pc)])

	var calls []string
	for more := true; more; {
		var f runtime.Frame
		f, more = frames.Next()
		name := path.Base(f.Function)
		if name == "guard.run" {
			break
		}
		if !strings.HasPrefix(name, "runtime.") {
			calls = append(calls, fmt.Sprintf("%s (%s:%d)", name, path.Base(f.File), f.Line))
		}
	}
	return strings.Join(calls, " < ")
}

// Observers passes each event to several functions, and remembers the first panic.
type Observers[T any] struct {
	all   []func(T)
	call  func(what string, f func() error) error
	first atomic.Pointer[error]
}

// NewObservers returns an Observers that notifies the given functions.
func NewObservers[T any, F ~func(T)](all []F) *Observers[T] {
	o := &Observers[T]{call: Call}
	for _, f := range all {
		o.all = append(o.all, f)
	}
	return o
}

// ReportTo makes later calls of Notify report a Goexit to the operation of ctx.
func (o *Observers[T]) ReportTo(ctx context.Context) {
	o.call = func(what string, f func() error) error { return CallContext(ctx, what, f) }
}

// Notify calls each observer. A panic in one observer does not affect the others.
func (o *Observers[T]) Notify(v T) {
	for _, f := range o.all {
		err := o.call("an observer", func() error {
			f(v)
			return nil
		})
		if err != nil {
			o.first.CompareAndSwap(nil, &err)
		}
	}
}

// FirstPanic returns the first panic from any observer, or nil.
func (o *Observers[T]) FirstPanic() error {
	if err := o.first.Load(); err != nil {
		return *err
	}
	return nil
}

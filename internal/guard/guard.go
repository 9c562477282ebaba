// Package guard turns a panic in a caller's function into an error, so that the program continues
// and releases its locks.
package guard

import (
	"fmt"
	"path"
	"runtime"
	"strings"
	"sync/atomic"
)

// Call calls f, and turns a panic into an error with a stack trace. what names f in the error.
func Call(what string, f func() error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("%s panicked: %v; stack: %s", what, r, formatPanicStack())
		}
	}()
	return f()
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
		if name == "guard.Call" {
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
	first atomic.Pointer[error]
}

// NewObservers returns an Observers that notifies the given functions.
func NewObservers[T any, F ~func(T)](all []F) *Observers[T] {
	o := &Observers[T]{}
	for _, f := range all {
		o.all = append(o.all, f)
	}
	return o
}

// Notify calls each observer. A panic in one observer does not affect the others.
func (o *Observers[T]) Notify(v T) {
	for _, f := range o.all {
		err := Call("an observer", func() error {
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

// Package journaltest is a test suite for implementations of [journal.Journal].
//
// The package does not import testing, so that a command can run the suite against a real store
// too. In a test:
//
//	func TestJournal(t *testing.T) {
//		run := func(name string, f func(journaltest.TB)) { t.Run(name, func(t *testing.T) { f(t) }) }
//		journaltest.Run(run, func(journaltest.TB) journaltest.Store {
//			store := journal.NewMemory()
//			return journaltest.Store{
//				Open:  func() journal.Journal { return store.Process("test") },
//				Crash: func(j journal.Journal) { j.(*journal.Process).Kill() },
//			}
//		})
//	}
//
// Next: [Run] and [Store].
package journaltest

import "context"

// TB is the part of testing.TB that the suite uses. Fatalf must not return.
type TB interface {
	Helper()
	Context() context.Context
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
}

// Package mutant injects known bugs, to prove that the tests catch them. The bugs come from the
// systems that this module replaces, and from related ones. The sources do not contain them: each
// bug is a patch in the directory bugs, and names the invariant that it breaks:
//
//	if mutant.On("no-fence") {
//		return nil // as if this owner could not have been replaced
//	}
//
// `make -C internal/test mutants` applies all patches to copies of the sources, and compiles them
// with `go test -overlay`. The tests enable each bug in turn, and require that
// [fakes.Cluster.Check] reports the invariant, and nothing without the bug. An undetected bug fails
// the build. So does a patch that no longer applies: regenerate it from the changed source.
//
// [fakes.Cluster.Check]: https://pkg.go.dev/github.com/ncnkit/lifecycle/fakes#Cluster.Check
package mutant

import "sync/atomic"

var current atomic.Pointer[string]

// On reports whether the named bug is enabled.
func On(name string) bool {
	p := current.Load()
	return p != nil && *p == name
}

// Set enables the named bug, and disables the previous one. "" disables all.
func Set(name string) { current.Store(&name) }

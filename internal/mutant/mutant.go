// Package mutant puts known bugs back into the code: those that broke the systems that this module replaces, or their
// neighbours. The sources are free of them. Each bug is a patch in the folder bugs, and says which invariant it breaks:
//
//	if mutant.On("no-fence") {
//		return nil // as if this driver could not have been replaced
//	}
//
// `make mutants` applies all patches to copies of the sources, which `go test -overlay` compiles in. Its tests turn each bug on
// and demand that [fakes.Cluster.Check] reports the invariant; without a bug it reports nothing. A bug that survives fails the
// build, and so does a patch that no longer applies: make it again from the changed source.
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

package lifecycle

import "context"

// TB is the part of testing.TB that the conformance suites use, such as those in power/powertest
// and kube/kubetest. Pass a *testing.T. Fatalf must not return.
type TB interface {
	Helper()
	Context() context.Context
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
}

// Package bsstest tests implementations of [bss.API]: the HTTP client and the fakes. The tests
// require the behaviour that was recorded from hms-bss and OpenCHAMI/bss.
//
//	func TestAPI(t *testing.T) {
//		bsstest.Run(t, func(tb bsstest.TB) bss.API { return newFake() })
//	}
//
// For one subtest per check, range over [Checks]. The suite needs only a [TB], so that a command
// can run it too.
//
// The tests of package bss contain a small implementation that passes.
package bsstest

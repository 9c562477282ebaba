// Package powertest tests implementations of power.Controller, and provides a simulated machine for
// tests of programs that use package power.
//
//	func TestConformance(t *testing.T) {
//		powertest.Run(t, powertest.Harness{Controller: mine.New(…), BMC: bmc, LosesEFI: true})
//	}
//
// [Run] takes a small interface instead of a *testing.T, so that a command can also run the tests
// against a real BMC whose machine may be turned off and on. Declare known differences of a BMC in
// the [Harness].
//
// [Machine] is a power.Controller for one simulated machine. Its fields add delays, lost commands
// and other faults. For a whole cluster see package fakes.
package powertest

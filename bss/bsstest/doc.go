// Package bsstest tests implementations of [bss.API]: the HTTP client and the fakes. The tests
// require the behaviour that was recorded from hms-bss and OpenCHAMI/bss.
//
//	func TestAPI(t *testing.T) {
//		bsstest.Run(t, func() bsstest.Harness { return bsstest.Harness{API: newFake()} })
//	}
package bsstest

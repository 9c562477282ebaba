// Package sim tests the module's programs on a simulated cluster with random faults and crashes. A
// number, the seed, determines the schedule and the faults, so the same seed always gives the same
// run. A run that breaks an invariant can be replayed, and reduced to the faults that matter.
//
//	func TestMyUpgrade(t *testing.T) {
//		for seed := range uint64(1000) {
//			sim.Check(t, sim.Config{
//				Seed:      seed,
//				Layout:    fakes.Layout{Workers: 3},
//				MaxFaults: 4,
//				Work: func(ctx context.Context, p *sim.Process) error { // what the program's main does
//					return myUpgrade(ctx, p.Site, p.Options()...)
//				},
//			})
//		}
//	}
//
// Work is the main function of a controller. The simulator starts Work in a [Process] with its own
// transports, journal and clock. The simulator can kill the process at any call, and then restart
// it, like a supervisor. So Work must run the open jobs in the journal, like [Rebuilds]. Each
// call to the cluster or the journal waits at a gate until the simulator lets the call pass.
// Between calls, the program runs normally, in a bubble of testing/synctest, where hours take
// milliseconds.
//
// Each [Kind] is a fault that can be injected. The simulator checks the invariants of
// [fakes.Cluster.Check], and two more: all runs end after the last fault (I11), and faults that
// only stop controllers do not change the end of a run (I12).
//
// # Repeatable runs
//
// In Go, the order of goroutines, of simultaneous timers and of maps is random. The simulator
// controls the order of the calls. Between two calls, the program must not depend on randomness.
// The simulator replaces the random pauses of bss.Update by their maximum.
//
// # What is not simulated
//
// A controller is never stopped between its last read of the journal and a command to a target that
// cannot store a marker. No program can close this gap, and the design accepts it (I6). Writes to
// the boot script service are delayed only by milliseconds, because a write that is hours late
// could not be distinguished from another client's.
//
// Start with [Config] and [Check]. [Run] returns the result without failing the test.
package sim

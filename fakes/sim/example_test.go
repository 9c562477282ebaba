package sim_test

import (
	"context"
	"testing"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/sim"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// A test of a program that rebuilds a node. With a fixed ID, the program goes on with the job that
// an earlier controller has left open.
func ExampleCheck() {
	_ = func(t *testing.T) {
		for seed := range uint64(200) {
			sim.Check(t, sim.Config{
				Seed: seed, Layout: fakes.Layout{Workers: 1}, MaxFaults: 3,
				Faults: []sim.Kind{sim.Crash, sim.CrashAfter},
				Work: func(ctx context.Context, p *sim.Process) error {
					jobs := job.New(p.Journal, ncn.Kind(p.Site)).With(p.Options()...)
					spec := ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{"ncn-w001"}, Role: ncn.Worker}
					return jobs.Run(ctx, spec, job.WithID("rebuild"))
				},
			})
		}
	}
	// Output:
}

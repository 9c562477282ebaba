package crus_test

import (
	"context"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/job"
)

// exampleSession is a session on a cluster in memory, whose nodes boot within milliseconds.
func exampleSession() (crus.Session, memcompute.Admin) {
	world := fakes.New(fakes.Layout{Compute: 5, POST: time.Millisecond, Boot: time.Millisecond, Pace: 10_000})
	compute := world.Compute()
	compute.CreateGroup("to-upgrade", compute.Nodes()...)
	compute.CreateGroup("upgrading")
	compute.CreateGroup("failed")
	compute.CreateBOSTemplate("cos-2.5", "to-upgrade")
	return crus.Session{
		Spec: crus.Spec{StartingLabel: "to-upgrade", UpgradingLabel: "upgrading", FailedLabel: "failed",
			UpgradeStepSize: 2, UpgradeTemplateID: "cos-2.5", WorkloadManagerType: "slurm"},
		Groups: world.Groups(), Boot: world.BOS(), WLM: world.Slurm(), PollInterval: time.Millisecond,
		SettleTime: time.Millisecond,
	}, compute
}

func ExampleRun() {
	session, compute := exampleSession()
	err := crus.Run(context.Background(), session) // give it a journal, so that it can be resumed
	fmt.Println(err, compute.GroupMembers("failed"))
	fmt.Println(compute.LastBootedImage("x1000c0s0b0n0"))
	// Output:
	// <nil> []
	// cos-2.5
}

func ExampleSelection() {
	session, compute := exampleSession()
	compute.Drain("x1000c0s0b0n0", "ticket 4711")
	preview, err := job.New(session.Journal, crus.Kind(session)).Preview(context.Background(), session.Spec)
	selection, _ := preview.Forecast.(crus.Selection)
	fmt.Println(err, len(selection.Nodes), selection.MaxUnavailable)
	for _, e := range selection.Exceptions {
		fmt.Printf("%s: %s\n", e.Node, e)
	}
	// Output:
	// <nil> 5 2
	// x1000c0s0b0n0: upgraded last, and stays out of service (IDLE+DRAIN: ticket 4711)
}

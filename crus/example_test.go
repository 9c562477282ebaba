package crus_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
)

// Upgrade a group of compute nodes, two at a time.
func ExampleRun() {
	cluster := fakes.New(fakes.Layout{Compute: 3, Fast: true})
	compute := cluster.Compute()
	compute.CreateGroup("to-upgrade", compute.Nodes()...)
	compute.CreateGroup("upgrading")
	compute.CreateGroup("failed")
	compute.CreateBOSTemplate("cos-2.5", "to-upgrade")

	err := crus.Run(context.Background(), crus.Session{
		Spec: crus.Spec{
			StartingLabel: "to-upgrade", UpgradingLabel: "upgrading", FailedLabel: "failed",
			UpgradeStepSize: 2, UpgradeTemplateID: "cos-2.5",
		},
		Groups: cluster.Groups(), Boot: cluster.BOS(), WLM: cluster.Slurm(),
		Journal:      cluster.Journal(),                              // lets another process resume the session
		PollInterval: time.Millisecond, SettleTime: time.Millisecond, // for the fakes
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("failed:", compute.GroupMembers("failed"))
	fmt.Println("image:", compute.LastBootedImage("x1000c0s0b0n0"))
	// Output:
	// failed: []
	// image: cos-2.5
}

// Preview a session to see which nodes it would treat specially.
func ExampleSelection() {
	cluster := fakes.New(fakes.Layout{Compute: 3, Fast: true})
	compute := cluster.Compute()
	compute.CreateGroup("to-upgrade", compute.Nodes()...)
	compute.CreateGroup("upgrading")
	compute.CreateGroup("failed")
	compute.CreateBOSTemplate("cos-2.5", "to-upgrade")
	compute.Drain("x1000c0s0b0n0", "ticket 4711")
	jobs := job.New(cluster.Journal(), crus.Kind(crus.Session{
		Groups: cluster.Groups(), Boot: cluster.BOS(), WLM: cluster.Slurm(),
	}))

	preview, err := jobs.Preview(context.Background(), crus.Spec{
		StartingLabel: "to-upgrade", UpgradingLabel: "upgrading", FailedLabel: "failed",
		UpgradeStepSize: 2, UpgradeTemplateID: "cos-2.5",
	})
	if err != nil {
		log.Fatal(err)
	}
	for _, e := range preview.Details.(crus.Selection).Exceptions {
		fmt.Printf("%s: %s\n", e.Node, e)
	}
	// Output: x1000c0s0b0n0: upgraded last, and stays out of service (IDLE+DRAIN: ticket 4711)
}

// Create, list, read and delete a session, as the /session endpoints do.
func ExampleKind() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Compute: 3, Fast: true})
	compute := cluster.Compute()
	compute.CreateGroup("to-upgrade", compute.Nodes()...)
	compute.CreateGroup("upgrading")
	compute.CreateGroup("failed")
	compute.CreateBOSTemplate("cos-2.5", "to-upgrade")
	jobs := job.New(cluster.Journal(), crus.Kind(crus.Session{
		Groups: cluster.Groups(), Boot: cluster.BOS(), WLM: cluster.Slurm(),
		PollInterval: time.Millisecond, SettleTime: time.Millisecond, // for the fakes
	}))

	id, err := jobs.Submit(ctx, crus.Spec{
		StartingLabel: "to-upgrade", UpgradingLabel: "upgrading", FailedLabel: "failed",
		UpgradeStepSize: 2, UpgradeTemplateID: "cos-2.5",
	})
	if err != nil {
		log.Fatal(err)
	}
	all, _ := jobs.List(ctx, job.Filter{})
	fmt.Println("sessions:", len(all))

	if err := jobs.Execute(ctx, id); err != nil { // a server calls jobs.Serve instead
		log.Fatal(err)
	}
	status, _ := jobs.Get(ctx, id)
	fmt.Println(status.State)
	fmt.Println("delete:", jobs.Delete(ctx, id, "finished"))
	// Output:
	// sessions: 1
	// done
	// delete: <nil>
}

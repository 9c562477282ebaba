package ncn_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// A job service runs a Spec on many nodes. It refuses fields that the operation would ignore.
func ExampleKind() {
	ctx := context.Background()
	site := fakes.New(fakes.Layout{Workers: 3, Fast: true}).Site()
	jobs := job.New(site.Journal, ncn.Kind(site))

	spec := ncn.Spec{
		Op: ncn.OpBackup, Hosts: []string{"ncn-w001", "ncn-w002"}, Policy: rollout.Policy{MaxConcurrent: 2},
	}
	fmt.Println(jobs.Run(ctx, spec))

	spec = spec.WithConsent(map[string]ncn.Consent{"ncn-w002": {Unreachable: true}})
	fmt.Println(jobs.Run(ctx, spec))
	// Output:
	// <nil>
	// refused, nothing was changed: the operation backup does not use unreachable; remove it from the request
}

// After a repair, any process can continue a failed job.
func ExampleKind_continue() {
	ctx := context.Background()
	site := fakes.New(fakes.Layout{Workers: 1, Fast: true}).Site()
	fault := errors.New("the fan is broken")
	site.Actions = []ncn.Action{{
		Name: "burn-in", Phase: ncn.Booted, Applies: ncn.Always,
		Do: ncn.Func(func(context.Context, ncn.Task) error { return fault }),
	}}
	jobs := job.New(site.Journal, ncn.Kind(site))
	jobs.PollInterval = site.PollInterval

	spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"ncn-w001"}}
	fmt.Println(lifecycle.StateOf(jobs.Run(ctx, spec, job.WithID("reboot-1"))))

	fault = nil
	fmt.Println(jobs.Continue(ctx, "reboot-1"))
	fmt.Println(lifecycle.StateOf(jobs.Execute(ctx, "reboot-1")))
	// Output:
	// failed
	// <nil>
	// done
}

// An action becomes part of every operation that has its phase.
func ExampleAction() {
	site := fakes.New(fakes.Layout{Workers: 1, Fast: true}).Site()
	site.Actions = []ncn.Action{{
		Name: "end-jobs", Phase: ncn.BeforeDisruption, Applies: ncn.Always,
		Do: ncn.Func(func(_ context.Context, t ncn.Task) error {
			fmt.Println("no jobs on", t.Node.Name)
			return nil
		}),
	}}

	fmt.Println(ncn.Rebuild(context.Background(), site.Host("ncn-w001"), ncn.Worker))
	// Output:
	// no jobs on ncn-w001
	// <nil>
}

// A node that fails a check stays cordoned.
func ExampleCheck() {
	ctx := context.Background()
	site := fakes.New(fakes.Layout{Workers: 1, Fast: true}).Site()
	site.Checks = []ncn.Check{{
		Name: "memory", Timeout: 10 * time.Millisecond,
		Run: func(context.Context, ncn.Task) error { return errors.New("3 memory errors") },
	}}

	err := ncn.Reboot(ctx, site.Host("ncn-w001"))
	fmt.Println(lifecycle.StateOf(err))

	node, _ := site.Kube.Node(ctx, "ncn-w001")
	fmt.Println("cordoned:", node.Unschedulable)
	// Output:
	// failed
	// cordoned: true
}

// A failed node keeps its lock, which blocks other disruptions until the node is unlocked.
func ExampleSite_MaintenanceLocks() {
	ctx := context.Background()
	site := fakes.New(fakes.Layout{Workers: 2, Fast: true}).Site()
	site.Actions = []ncn.Action{{
		Name: "flash", Phase: ncn.Drained, Applies: ncn.OnRequest,
		Do: ncn.Func(func(context.Context, ncn.Task) error { return errors.New("half written") }),
	}}
	_ = ncn.Maintain(ctx, site.Host("ncn-w001"), ncn.WithAction("flash", nil))

	locks, _ := site.MaintenanceLocks(ctx)
	for _, lock := range locks {
		fmt.Println(lock.Node, lock.State, "pending", lock.Actions)
	}

	_, isHeldBack := errors.AsType[*ncn.DisruptionLimitError](ncn.Reboot(ctx, site.Host("ncn-w002")))
	fmt.Println("held back:", isHeldBack)

	fmt.Println("unlock:", ncn.Unlock(ctx, site.Host("ncn-w001"), ncn.Force("flashed by hand")))
	// Output:
	// ncn-w001 failed pending [flash]
	// held back: true
	// unlock: <nil>
}

// Reboot the nodes that need it, even while an operator has cordoned another one. Call Run from a
// ticker.
func ExampleTimer() {
	cluster := fakes.New(fakes.Layout{Masters: 1, Workers: 4, Fast: true})
	hosts := []string{"ncn-w001", "ncn-w002"}
	for _, host := range hosts {
		_ = cluster.Machine(host).PutFile("/run/reboot-required", fakes.File{Mode: 0o644})
	}
	cluster.Kubernetes().Cordon("ncn-w001", "ops")

	timer := ncn.Timer{
		Site: cluster.Site(),
		Spec: ncn.Spec{
			Op: ncn.OpReboot, Hosts: hosts, Policy: rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 2}},
		},
		Retention: 90 * 24 * time.Hour,
	}

	result, err := timer.Run(context.Background())
	if err != nil && !errors.Is(err, lifecycle.Deferred) {
		fmt.Println("tell an operator:", err)
	}
	for _, waiting := range result.Waiting {
		fmt.Println(waiting.Node, waiting.State)
	}
	// Output: ncn-w001 deferred
}

// A program that reads backups needs BackupOptionsOf, so that it applies the same limits as the
// site did when it created them.
func ExampleSite_BackupOptionsOf() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Release: fakes.CSM12, Workers: 1, Fast: true})
	site := cluster.Site()
	site.BackupOptions = []backup.Option{backup.WithLimits(backup.Limits{MaxBytes: 1 << 40})}
	if err := ncn.Backup(ctx, site.Host("ncn-w001")); err != nil {
		fmt.Println(err)
		return
	}

	node, _ := site.Inventory.Node(ctx, "ncn-w001")
	latest, _ := backup.Latest(ctx, site.Backups, node.Name)
	m, err := backup.Verify(ctx, site.Backups, latest.Prefix, site.BackupOptionsOf(node)...)
	fmt.Println(m.Host, err)
	// Output: ncn-w001 <nil>
}

// A preview changes nothing. Its Spec lists the disks that it showed, so the job cannot erase
// others.
func ExampleKind_preview() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	site := cluster.Site()
	jobs := job.New(site.Journal, ncn.Kind(site))

	preview, err := jobs.Preview(ctx, ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{"ncn-w001"}, Role: ncn.Worker})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("refusal:", preview.Err())
	fmt.Println("first step:", preview.Job.Hosts[0].Steps[0].ID)

	if err := jobs.Run(ctx, preview.Spec); err != nil {
		log.Fatal(err)
	}
	fmt.Println("installations:", cluster.Machine("ncn-w001").Generation())
	// Output:
	// refusal: <nil>
	// first step: identify
	// installations: 2
}

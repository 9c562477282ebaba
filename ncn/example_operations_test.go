package ncn_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// Reboot drains a node, restarts it, and returns it to service. The cluster is a fake in memory;
// docs/sdk/service.md builds the Site of a real one.
func ExampleReboot() {
	cluster := fakes.New(fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2, Fast: true})
	before := cluster.Machine("worker1").BootID()

	if err := ncn.Reboot(context.Background(), cluster.Site().Host("worker1")); err != nil {
		log.Fatal(err)
	}
	fmt.Println("rebooted:", cluster.Machine("worker1").BootID() != before)
	// Output: rebooted: true
}

// A server outside Kubernetes needs only SSH and a lock file. Two actions take it out of its load
// balancer, and put it back once its services are running again.
func ExampleReboot_standalone() {
	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	tellBalancer := func(command string) ncn.Func {
		return func(_ context.Context, task ncn.Task) error {
			fmt.Println(command, task.Node.Name)
			return nil
		}
	}
	site := &ncn.Site{
		Inventory: lifecycle.StaticInventory{{Name: "host1", Role: ncn.Standalone}},
		Exec:      fakes.New(fakes.Layout{Standalone: 1, Fast: true}).Exec(), // or sshrun.New
		LockFile:  filepath.Join(dir, "locks.json"),
		Actions: []ncn.Action{
			{Name: "leave", Phase: ncn.BeforeDisruption, Applies: ncn.Always, Do: tellBalancer("disable")},
			{Name: "rejoin", Phase: ncn.Returned, Applies: ncn.Always, Do: tellBalancer("enable")},
		},
		SettleTime: time.Millisecond, PollInterval: time.Millisecond, // only for the fake
	}

	fmt.Println("error:", ncn.Reboot(context.Background(), site.Host("host1")))
	// Output:
	// disable host1
	// enable host1
	// error: <nil>
}

// With an ID, a repeated call does not reinstall the node again.
func ExampleRebuild() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	host := cluster.Site().Host("ncn-w001")

	fmt.Println("installations:", cluster.Machine("ncn-w001").Generation())
	for range 2 {
		if err := ncn.Rebuild(ctx, host, ncn.Worker, ncn.WithID("ticket-4711")); err != nil {
			log.Fatal(err)
		}
		fmt.Println("installations:", cluster.Machine("ncn-w001").Generation())
	}
	// Output:
	// installations: 1
	// installations: 2
	// installations: 2
}

// Rebuild a worker with one call per step. This needs CSM; at a kubeadm site, call Rebuild. Each
// call has an ID of the form TICKET-NODE-OPERATION, so the program can start over after a crash
// without installing the node twice.
func ExampleRebuild_stepByStep() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	host := cluster.Site().Host("ncn-w001")

	operations := []struct {
		name string
		call func(context.Context, ncn.Host, ...ncn.Option) error
	}{
		{"pre-rebuild", ncn.PreRebuild},
		{"backup", ncn.Backup},
		{"drain", ncn.Drain},
		{"wipe", ncn.Wipe},
		{"reboot", ncn.Reboot},
		{"restore", ncn.Restore},
		{"post-rebuild", ncn.PostRebuild},
		{"post-rebuild-kube", ncn.PostRebuildKube},
		{"validate", ncn.Validate},
	}
	for range 2 { // the second pass only returns the results of the first
		for _, operation := range operations {
			id := ncn.WithID("ticket42-" + host.Name + "-" + operation.name)
			if err := operation.call(ctx, host, ncn.Worker, id); err != nil {
				log.Fatal(err)
			}
		}
	}

	fmt.Println("installations:", cluster.Machine("ncn-w001").Generation())
	node, _ := cluster.Kubernetes().Node("ncn-w001")
	fmt.Println("cordoned:", node.Unschedulable)
	// Output:
	// installations: 2
	// cordoned: false
}

// Rollback finds the earlier image by itself.
func ExampleRollback() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Release: fakes.CSM12, Workers: 2, Fast: true})
	host := cluster.Site().Host("ncn-w001")
	if err := ncn.Rebuild(ctx, host, ncn.Worker, ncn.Image("ncn-images/k8s", "0.1.110")); err != nil {
		log.Fatal(err)
	}

	if err := ncn.Rollback(ctx, host, ncn.Worker); err != nil {
		log.Fatal(err)
	}

	entry, _ := cluster.BSS().Get(ctx, cluster.Machine("ncn-w001").XName())
	fmt.Println(entry.Kernel)
	// Output: s3://ncn-images/k8s/0.1.109/kernel
}

// Upgrade reinstalls nodes with a new image, one at a time.
func ExampleUpgrade() {
	cluster := fakes.New(fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2, Fast: true})
	hosts := []string{"worker1", "worker2"}

	if err := ncn.Upgrade(context.Background(), cluster.Site(), hosts, ncn.Image("debian", "13")); err != nil {
		log.Fatal(err)
	}

	for _, name := range hosts {
		fmt.Println(name, "installations:", cluster.Machine(name).Generation())
	}
	// Output:
	// worker1 installations: 2
	// worker2 installations: 2
}

// Maintain runs your own work while the node is drained.
func ExampleMaintain() {
	site := fakes.New(fakes.Layout{Workers: 2, Fast: true}).Site()
	site.Actions = []ncn.Action{{
		Name: "firmware", Phase: ncn.Drained, Applies: ncn.OnRequest,
		Do: ncn.Func(func(_ context.Context, task ncn.Task) error {
			fmt.Println("flashing", task.Node.Name)
			return nil
		}),
	}}

	if err := ncn.Maintain(context.Background(), site.Host("ncn-w001"), ncn.WithAction("firmware", nil)); err != nil {
		log.Fatal(err)
	}
	// Output: flashing ncn-w001
}

// In CSM, a reinstalled "first master" would create a new cluster. PreRebuild promotes another one.
func ExamplePreRebuild() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Masters: 3, Fast: true})
	printFirstMaster := func() {
		global, _ := cluster.BSS().Get(ctx, bss.Global)
		name, _ := bss.GetMetaData(global, "first-master-hostname")
		fmt.Println("first master:", name)
	}

	printFirstMaster()
	if err := ncn.PreRebuild(ctx, cluster.Site().Host("ncn-m001")); err != nil {
		log.Fatal(err)
	}
	printFirstMaster()
	// Output:
	// first master: ncn-m001
	// first master: ncn-m002
}

// Backup saves the files that a new installation would not have.
func ExampleBackup() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	host := cluster.Site().Host("ncn-w001")

	if err := ncn.Backup(ctx, host); err != nil {
		log.Fatal(err)
	}

	backups, err := backup.List(ctx, cluster.Backups(), "ncn-w001")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("backups:", len(backups))
	// Output: backups: 1
}

// Drain evicts the pods, and leaves the node cordoned.
func ExampleDrain() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	host := cluster.Site().Host("ncn-w001")

	if err := ncn.Drain(ctx, host); err != nil {
		log.Fatal(err)
	}

	node, _ := cluster.Kubernetes().Node("ncn-w001")
	fmt.Println("cordoned:", node.Unschedulable)
	// Output: cordoned: true
}

// Uncordon undoes a Drain.
func ExampleUncordon() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	host := cluster.Site().Host("ncn-w001")
	if err := ncn.Drain(ctx, host); err != nil {
		log.Fatal(err)
	}

	if err := ncn.Uncordon(ctx, host); err != nil {
		log.Fatal(err)
	}

	node, _ := cluster.Kubernetes().Node("ncn-w001")
	fmt.Println("cordoned:", node.Unschedulable)
	// Output: cordoned: false
}

// A node failed a check after its reboot. Once it is repaired, Unlock checks it again and returns
// it to service.
func ExampleUnlock() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	site := cluster.Site()
	host := site.Host("ncn-w001")
	fault := errors.New("the fan is broken")
	site.Checks = []ncn.Check{{
		Name: "fan", Timeout: 10 * time.Millisecond,
		Run: func(context.Context, ncn.Task) error { return fault },
	}}
	fmt.Println("reboot:", lifecycle.StateOf(ncn.Reboot(ctx, host)))

	fault = nil
	site.Checks[0].Timeout = time.Minute
	if err := ncn.Unlock(ctx, host); err != nil {
		log.Fatal(err)
	}

	node, _ := cluster.Kubernetes().Node("ncn-w001")
	fmt.Println("cordoned:", node.Unschedulable)
	// Output:
	// reboot: failed
	// cordoned: false
}

// The master gets a new etcd member, which starts at the next boot. Until then, no other master may
// fail.
func ExamplePrepareEtcd() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Masters: 3, Fast: true})

	if err := ncn.PrepareEtcd(ctx, cluster.Site().Host("ncn-m003")); err != nil {
		log.Fatal(err)
	}

	members, _ := cluster.Etcd().Members(ctx)
	fmt.Println(len(members), "members, of which", etcd.FaultTolerance(members), "more may fail")
	// Output: 3 members, of which 0 more may fail
}

// Wipe backs up a drained node and erases it. The next boot erases the system disks and installs
// the new system.
func ExampleWipe() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	host := cluster.Site().Host("ncn-w001")

	if err := ncn.Drain(ctx, host); err != nil {
		log.Fatal(err)
	}
	if err := ncn.Wipe(ctx, host, ncn.Worker); err != nil {
		log.Fatal(err)
	}

	entry, _ := cluster.BSS().Get(ctx, cluster.Machine("ncn-w001").XName())
	fmt.Println("the next boot erases:", bss.IsDiskWipeArmed(entry))
	// Output: the next boot erases: true
}

// The role guards against a mistyped name. A refusal changes nothing.
func ExampleWipe_refused() {
	site := fakes.New(fakes.Layout{Masters: 3, Fast: true}).Site()

	err := ncn.Wipe(context.Background(), site.Host("ncn-m001"), ncn.Worker)
	fmt.Println(lifecycle.StateOf(err), errors.Is(err, lifecycle.Precondition))
	// Output: refused true
}

// Disarm keeps an armed node from erasing itself at its next boot.
func ExampleDisarm() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	host := cluster.Site().Host("ncn-w001")
	_ = bss.ArmDiskWipe(ctx, cluster.BSS(), cluster.Machine("ncn-w001").XName())

	if err := ncn.Disarm(ctx, host); err != nil {
		log.Fatal(err)
	}

	entry, _ := cluster.BSS().Get(ctx, cluster.Machine("ncn-w001").XName())
	fmt.Println("the next boot erases:", bss.IsDiskWipeArmed(entry))
	// Output: the next boot erases: false
}

// SetBootParameters selects the image of the next installation, and restarts nothing.
func ExampleSetBootParameters() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Release: fakes.CSM12, Workers: 2, Fast: true})
	host := cluster.Site().Host("ncn-w001")

	if err := ncn.SetBootParameters(ctx, host, ncn.Image("ncn-images/k8s", "0.1.110")); err != nil {
		log.Fatal(err)
	}

	entry, _ := cluster.BSS().Get(ctx, cluster.Machine("ncn-w001").XName())
	fmt.Println(entry.Kernel)
	// Output: s3://ncn-images/k8s/0.1.110/kernel
}

// Restore recovers a lost file from the latest backup.
func ExampleRestore() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	host := cluster.Site().Host("ncn-w001")
	machine := cluster.Machine("ncn-w001")
	_ = machine.PutFile("/root/.ssh/config", fakes.File{Mode: 0o600, Data: []byte("User admin")})
	if err := ncn.Backup(ctx, host); err != nil {
		log.Fatal(err)
	}
	_ = machine.Remove("/root/.ssh/config")

	if err := ncn.Restore(ctx, host); err != nil {
		log.Fatal(err)
	}

	text, _ := machine.ReadFile("/root/.ssh/config")
	fmt.Println(string(text))
	// Output: User admin
}

// PostRebuild disarms the node, and installs the documentation package.
func ExamplePostRebuild() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	host := cluster.Site().Host("ncn-w001")

	dir, err := os.MkdirTemp("", "docs")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	rpm := filepath.Join(dir, "docs-csm-latest.noarch.rpm")
	_ = os.WriteFile(rpm, fakes.BuildEmptyRPM("docs-csm", "1.5.12", "1", "noarch"), 0o600)

	if err := ncn.PostRebuild(ctx, host, ncn.Spec{Docs: rpm}); err != nil {
		log.Fatal(err)
	}
	fmt.Println(cluster.Machine("ncn-w001").InstalledPackage("docs-csm"))
	// Output: docs-csm-1.5.12-1.noarch true
}

// A node that was rebuilt step by step stays cordoned until PostRebuildKube.
func ExamplePostRebuildKube() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	host := cluster.Site().Host("ncn-w001")
	for _, operation := range []func(context.Context, ncn.Host, ...ncn.Option) error{
		ncn.Drain, ncn.Wipe, ncn.Reboot, ncn.Restore, ncn.PostRebuild,
	} {
		if err := operation(ctx, host, ncn.Worker); err != nil {
			log.Fatal(err)
		}
	}

	if err := ncn.PostRebuildKube(ctx, host); err != nil {
		log.Fatal(err)
	}

	node, _ := cluster.Kubernetes().Node("ncn-w001")
	fmt.Println("cordoned:", node.Unschedulable)
	// Output: cordoned: false
}

// Validate reports the failed tests. Without Once, it retries them for up to an hour.
func ExampleValidate() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	host := cluster.Site().Host("ncn-w001")
	cluster.FailGossTest("ncn-w001", "bgp-neighbor")

	printFailures := func(report *ncn.Report) {
		for _, test := range report.Failed() {
			fmt.Println(test.Title)
		}
	}
	err := ncn.Validate(ctx, host, ncn.Spec{Validate: &ncn.ValidateArgs{Once: true}}, ncn.WithReport(printFailures))
	_, hasFailed := errors.AsType[*ncn.ValidationError](err)
	fmt.Println("failed:", hasFailed)
	// Output:
	// ncn-upgrade-tests-worker: bgp-neighbor
	// failed: true
}

// Call PostUpgrade once, for any master, when all masters and workers run the new image.
func ExamplePostUpgrade() {
	site := fakes.New(fakes.Layout{Masters: 3, Fast: true}).Site()
	site.Actions = []ncn.Action{{
		Name: "announce", Phase: ncn.Upgraded, Applies: ncn.Always,
		Do: ncn.Func(func(context.Context, ncn.Task) error {
			fmt.Println("the cluster is upgraded")
			return nil
		}),
	}}

	if err := ncn.PostUpgrade(context.Background(), site.Host("ncn-m001")); err != nil {
		log.Fatal(err)
	}
	// Output: the cluster is upgraded
}

// PowerOn verifies the power, and does not wait for the boot.
func ExamplePowerOn() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	host := cluster.Site().Host("ncn-w001")
	if err := ncn.PowerOff(ctx, host, ncn.Force("the rack overheats")); err != nil {
		log.Fatal(err)
	}

	if err := ncn.PowerOn(ctx, host); err != nil {
		log.Fatal(err)
	}

	state, _ := cluster.Power().State(ctx, power.BMC{Host: cluster.Machine("ncn-w001").BMC()})
	fmt.Println("power:", state)
	// Output: power: on
}

// PowerOff refuses a node that has pods to evict, so drain the node first.
func ExamplePowerOff() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	host := cluster.Site().Host("ncn-w001")

	if err := ncn.Drain(ctx, host); err != nil {
		log.Fatal(err)
	}
	if err := ncn.PowerOff(ctx, host); err != nil {
		log.Fatal(err)
	}

	state, _ := cluster.Power().State(ctx, power.BMC{Host: cluster.Machine("ncn-w001").BMC()})
	fmt.Println("power:", state)
	// Output: power: off
}

// PowerCycle is for repairs. To restart a node that works, call Reboot.
func ExamplePowerCycle() {
	ctx := context.Background()
	cluster := fakes.New(fakes.Layout{Workers: 2, Fast: true})
	host := cluster.Site().Host("ncn-w001")

	if err := ncn.Drain(ctx, host); err != nil {
		log.Fatal(err)
	}
	if err := ncn.PowerCycle(ctx, host); err != nil {
		log.Fatal(err)
	}

	state, _ := cluster.Power().State(ctx, power.BMC{Host: cluster.Machine("ncn-w001").BMC()})
	fmt.Println("power:", state)
	// Output: power: on
}

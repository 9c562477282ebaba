package power_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/powertest"
)

// The examples use a machine in memory; ipmi.New returns a Controller for real ones.

func ExampleTurnOn() {
	var ctl power.Controller = &powertest.Machine{}
	bmc := power.BMC{Name: "x3000c0s7b0", Host: "10.1.0.7"}

	err := power.TurnOn(context.Background(), ctl, bmc, power.WithPollInterval(time.Millisecond, time.Second),
		power.WithProgress(func(waitingFor, why string) { fmt.Printf("waiting for %s: %s\n", waitingFor, why) }))

	state, _ := ctl.State(context.Background(), bmc)
	fmt.Println(err, state)
	// Output:
	// waiting for x3000c0s7b0 to be on: last seen off, commands sent: 1
	// <nil> on
}

func ExampleTurnOff() {
	// This BMC accepts every command and ignores it.
	ctl := &powertest.Machine{Initial: power.On, Hook: func(_ context.Context, c powertest.Call) (bool, error) {
		return c.Op != powertest.Do, nil
	}}
	bmc := power.BMC{Name: "x3000c0s7b0", Host: "10.1.0.7"}

	err := power.TurnOff(context.Background(), ctl, bmc, power.WithTimeout(20*time.Millisecond))

	fmt.Println("is it off?", err == nil)
	fmt.Println("timed out?", errors.Is(err, lifecycle.Timeout))
	// Output:
	// is it off? false
	// timed out? true
}

func ExampleCycle() {
	ctl := &powertest.Machine{Initial: power.On}

	err := power.Cycle(context.Background(), ctl, power.BMC{Host: "10.1.0.7"},
		power.WithPollInterval(20*time.Millisecond, time.Second),
		power.WithSettleTime(10*time.Millisecond))

	fmt.Println(err, ctl.RecordedActions())
	// Output: <nil> [off on]
}

func ExampleSetBoot() {
	ctl := &powertest.Machine{}
	bmc := power.BMC{Name: "x3000c0s7b0", Host: "10.1.0.7"}

	err := power.SetBoot(context.Background(), ctl, bmc, power.Boot{Device: power.PXE, EFI: true})

	kept, _ := ctl.BootOverride(context.Background(), bmc)
	fmt.Println(err, kept)
	// Output: <nil> pxe, UEFI, next boot only
}

// The name selects the BMC's credential, so the address alone is not enough.
func ExampleBMCOf() {
	nodes := []lifecycle.Node{
		{Name: "ncn-w001", XName: "x3000c0s7b0n0", BMC: "10.1.0.7"},
		{Name: "worker1", BMC: "10.1.0.8"},
	}
	for _, node := range nodes {
		bmc := power.BMCOf(node)
		fmt.Println(bmc.Name, "at", bmc.Host)
	}
	// Output:
	// x3000c0s7b0 at 10.1.0.7
	// 10.1.0.8 at 10.1.0.8
}

// A Guard refuses commands for a locked BMC, unless an option allows them.
func ExampleGuard() {
	cluster := fakes.New(fakes.Layout{Workers: 1})
	cluster.LockManagementNodes()
	locks := cluster.Locks() // or csm.NewLocks
	ctl := &powertest.Machine{Initial: power.On}
	bmc := power.BMC{Name: "x3000c0s1b0", Host: "ncn-w001-mgmt"}

	err := power.TurnOff(context.Background(), power.Guard(ctl, locks), bmc)
	fmt.Println(errors.Is(err, lifecycle.Conflict), ctl.RecordedActions())

	allowed := power.Guard(ctl, locks, power.AllowLocked("this site keeps its management nodes locked"),
		power.OnOverride(func(_ context.Context, o power.Override) error {
			_, err := fmt.Printf("%s: %s is sent despite the lock: %s\n", o.BMC, o.Write, o.Reason)
			return err
		}))
	err = power.TurnOff(context.Background(), allowed, bmc, power.WithSettleTime(time.Millisecond),
		power.WithPollInterval(time.Millisecond, time.Second))
	fmt.Println(err, ctl.RecordedActions())
	// Output:
	// true []
	// x3000c0s1b0: off is sent despite the lock: this site keeps its management nodes locked
	// <nil> [off]
}

package ipmi_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/powertest"
)

// Boot a machine from the network, through a simulated BMC on loopback.
func Example() {
	secret := lifecycle.Credential{Username: "root", Password: lifecycle.NewSecret("initial0")}
	srv, err := fakebmc.Serve(fakebmc.Config{
		Backend: &powertest.Machine{}, Username: secret.Username, Password: secret.Password,
	})
	if err != nil {
		log.Fatal(err)
	}
	defer srv.Close()

	ctx := context.Background()
	ctl := ipmi.New(ipmi.Config{Credentials: lifecycle.StaticCredentials{"bmc/x3000c0s7b0": secret}})
	bmc := power.BMC{Name: "x3000c0s7b0", Host: srv.Addr()} // on a real network: "10.1.0.7", port 623

	if err := power.SetBoot(ctx, ctl, bmc, power.Boot{Device: power.PXE, EFI: true}); err != nil {
		log.Fatal(err)
	}
	if err := power.TurnOn(ctx, ctl, bmc, power.WithPollInterval(time.Millisecond, time.Second)); err != nil {
		log.Fatal(err)
	}

	state, err := ctl.State(ctx, bmc)
	fmt.Println(state, err)
	// Output: on <nil>
}

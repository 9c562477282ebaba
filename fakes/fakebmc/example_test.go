package fakebmc_test

import (
	"context"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/fakebmc"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/powertest"
)

// fixedCredentials returns the same credential for every name.
type fixedCredentials lifecycle.Credential

func (c fixedCredentials) Credential(context.Context, string) (lifecycle.Credential, error) {
	return lifecycle.Credential(c), nil
}

func ExampleServe() {
	root := lifecycle.Credential{Username: "root", Password: lifecycle.NewSecret("initial0")}
	machine := &powertest.Machine{}
	srv, err := fakebmc.Serve(fakebmc.Config{
		BMC: power.BMC{Name: "x3000c0s7b0"}, Backend: machine, Username: root.Username, Password: root.Password,
		OnEvent: func(e fakebmc.Event) { fmt.Println(e) },
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer srv.Close()

	ctl := ipmi.New(ipmi.Config{Credentials: fixedCredentials(root)})
	err = ctl.Do(context.Background(), power.BMC{Name: "x3000c0s7b0", Host: srv.Addr()}, power.ActionOn)
	fmt.Println(err, machine.RecordedActions())
	// Output:
	// x3000c0s7b0: session opened by root (suite 17)
	// x3000c0s7b0: chassis command by root (suite 17) on
	// x3000c0s7b0: session closed by root (suite 17)
	// <nil> [on]
}

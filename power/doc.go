// Package power turns machines on and off and selects their boot device, through their BMCs
// (baseboard management controllers). Each operation succeeds only after the BMC has confirmed the
// result.
//
// A BMC may accept a command and ignore it, obey minutes later, or obey and lose the response. So
// each function reads the state, sends a command if necessary, and polls until the machine is in
// the wanted state. Only commands that are safe to repeat are repeated. Only a nil error guarantees
// success.
//
//	ctl := ipmi.New(ipmi.Config{Credentials: creds})          // or power/redfish, or a fake
//	bmc := power.BMC{Name: "x3000c0s7b0", Host: "10.1.0.7"}   // or power.BMCOf(node)
//
//	err := power.SetBoot(ctx, ctl, bmc, power.Boot{Device: power.PXE, EFI: true})
//	err = power.Cycle(ctx, ctl, bmc, power.WithProgress(func(waitingFor, why string) {
//		log.Printf("waiting for %s: %s", waitingFor, why)
//	}))
//	switch {
//	case errors.Is(err, lifecycle.Unknown):  // sent, but the outcome is unknown: check the machine
//	case errors.Is(err, lifecycle.Timeout):  // the state was not reached; the error names the last state
//	}
//
// The functions are [TurnOn], [TurnOff], [Cycle] and [SetBoot]. Each takes a [Controller], the
// interface of a transport: package power/ipmi for IPMI v2.0, package power/redfish for Redfish.
// [Fallback] combines several transports, and [Guard] respects a site's locks. [SystemUUID]
// identifies the machine behind a BMC. Package power/powertest tests transports. All functions are
// safe for concurrent use.
//
// Examples: ExampleTurnOn, ExampleSetBoot and ExampleController.
package power

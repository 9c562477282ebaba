// Package redfish controls the power of machines whose BMCs speak Redfish (DMTF DSP0266) over
// HTTPS. Its Controller is a transport for package power.
//
//	ctl := redfish.New(redfish.Config{Credentials: creds, Roots: siteCA})   // creds knows "bmc/x3000c0s7b0"
//	defer ctl.Close()
//	bmc := power.BMC{Name: "x3000c0s7b0", Host: "10.1.0.7"}
//
//	state, err := ctl.State(ctx, bmc)                     // one raw query
//	err = power.TurnOff(ctx, ctl, bmc)                    // verified: prefer the functions of package power
//	both := power.Fallback(ctl, ipmi.New(…))              // falls back to IPMI
//
// Operations on the same BMC are serialized over one connection, which stays open for a few
// seconds. If the BMC requires a session, each operation opens and closes one. Only reads are
// retried. When the response to a command is lost, the error is of kind Unknown, and the functions
// of package power check the machine's state.
//
// # Hostile BMCs
//
// BMCs often run old firmware, so their responses are not trusted. A BMC's certificate must be
// signed by Config.Roots or pinned. Redirects and links that lead to another host or out of
// /redfish/ are not followed. The size, depth and time of a response are limited. JSON with
// duplicate names is refused. A BMC's error text is reduced to one printable line.
//
// # Known differences
//
// BMCs differ most in the boot override, and in their reset types: see [Controller.SetBoot] and
// [Controller.Do]. Package fakes/fakebmc simulates these differences.
package redfish

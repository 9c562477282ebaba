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
// seconds. If the BMC requires a session, each operation opens and closes one. Reads are retried
// when the BMC is busy. When the response to a command is lost, the error is of kind Unknown, and
// the functions of package power check the machine's state.
//
// # Rejected passwords
//
// BMCs lock an account after a few failed logins, so an operation sends a wrong password only once.
// However, some BMCs occasionally answer 401 to a correct password. If the BMC has accepted the
// password from this Controller until now, the rejected request is repeated once, after up to two
// seconds. A password that was really changed therefore costs one extra failed login.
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

// Package redfish controls the power of machines whose BMCs speak Redfish (DMTF DSP0266) over
// HTTPS. Its Controller is a transport for package power.
//
//	ctl := redfish.New(redfish.Config{Credentials: creds, Roots: siteCA})   // creds knows "bmc/x3000c0s7b0"
//	defer ctl.Close()
//	bmc := power.BMC{Name: "x3000c0s7b0", Host: "10.1.0.7"}
//
//	state, err := ctl.State(ctx, bmc)                     // what the BMC says
//	err = power.TurnOff(ctx, ctl, bmc)                    // what the machine does: use the functions of package power
//	both := power.Fallback(ctl, ipmi.New(…))              // and IPMI where Redfish cannot
//
// Operations on the same BMC run one after the other over one connection, which stays open for a
// few seconds. If the BMC requires a session, each operation opens and closes one. Only reads are
// retried. When the answer to a command is lost, the error is of kind Unknown, and the functions of
// package power check the machine's state.
//
// # Hostile BMCs
//
// BMCs often run old firmware, so their answers are not trusted. A BMC's certificate must be signed
// by Config.Roots or pinned. Redirects and links that lead to another host or out of /redfish/ are
// not followed. The size, depth and time of an answer are limited. JSON with duplicate names is
// refused. A BMC's error text is reduced to one printable line.
//
// # Known differences
//
// BMCs differ most in the boot override. SetBoot tries several forms, and reads the override back
// after each:
//
//	BMC                                       what SetBoot does
//	follows the standard                      PATCH of the System with target, firmware and persistence
//	refuses BootSourceOverrideMode (HPE)      without it; Boot shows the firmware that the BMC claims
//	has no BootSourceOverrideMode             without it; Boot sets FirmwareUnknown
//	refuses the target None (iLO)             clears the override without the target
//	wants the mode, or resets a missing one   clears the override with the mode that the BMC shows
//	wants If-Match (428, 412)                 with the ETag, and without W/ where it takes that only
//	keeps overrides in @Redfish.Settings      PATCH of that object, which Boot reads (ASRock)
//	keeps Once as Continuous (sushy-emulator) nothing: see power.WithPersistenceAllowed, or power.Fallback goes on
//	has no such target, or 501                nothing: Invalid, so that power.Fallback goes on
//
// A reset type that the BMC does not list is Invalid, and is not sent. An absent property or an
// empty list means unknown. "Off" is the clean shutdown of a BMC without GracefulShutdown (Cray EX
// blades). Answers that mean "not now", such as an iLO's during the self-test, are Precondition or
// Unavailable whatever their status, and the functions of package power wait. Package fakes/fakebmc
// simulates BMCs with all these differences.
package redfish

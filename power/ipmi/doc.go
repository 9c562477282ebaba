// Package ipmi controls the power of machines whose BMCs speak IPMI v2.0 over LAN (RMCP+). [New]
// returns a transport for package power, on top of github.com/bougou/go-ipmi.
//
//	ctl := ipmi.New(ipmi.Config{Credentials: creds})      // creds knows "bmc/x3000c0s7b0"
//	bmc := power.BMC{Name: "x3000c0s7b0", Host: "10.1.0.7"}
//
//	state, err := ctl.State(ctx, bmc)                     // one raw query
//	err = power.TurnOff(ctx, ctl, bmc)                    // verified: prefer the functions of package power
//
// Each operation opens a session, does its work and closes the session, because many BMCs allow
// only four sessions. Operations on the same BMC are serialized. A command that changes a machine
// is never sent twice: when its response is lost, the error is of kind Unknown, and the functions
// of package power check the machine's state.
//
// Responses within a session are accepted only if they carry the session's integrity code. Cipher
// suites 17 and 3 are supported, 17 first; the one that worked is remembered for each BMC. The next
// suite is tried when a BMC refuses Open Session for any reason, or grants it with other
// algorithms. IPMI v1.5 and BMC keys (K_G) are not supported. For a BMC on loopback see package
// fakes/fakebmc.
package ipmi

// Package fakebmc simulates BMCs on loopback, for testing IPMI and Redfish clients. A BMC controls
// a machine of a fakes.Cluster, or of any other power.Controller: IPMI v2.0 with RMCP+ over UDP
// ([Serve]), and Redfish over TLS ([ServeRedfish]).
//
//	srv, err := fakebmc.Serve(fakebmc.Config{
//		BMC:      power.BMC{Name: "x3000c0s7b0"},
//		Backend:  cluster.Power(),
//		Username: "root", Password: lifecycle.NewSecret("initial0"),
//		OnEvent:  func(e fakebmc.Event) { log.Print(e) },
//	})
//	if err != nil { … }
//	defer srv.Close()
//	bmc := power.BMC{Name: "x3000c0s7b0", Host: srv.Addr()}   // for ipmi.New(…), ipmitool -I lanplus, …
//
// The client receives a backend error as a completion code. For an Unknown error, the BMC sends no
// response, as if the response were lost.
//
// # Limitations
//
// Package go-ipmi implements the sessions, with four slots and the cipher suites 3 and 17. Sensors,
// event log, FRU and serial console are empty. The supported boot options are the parameters 3, 4
// and 5. Boot flags become invalid only after 60 seconds without a chassis command. Real BMCs are
// 10 to 1000 times slower, store fewer bits, and lose their settings at a restart. A repeated
// datagram is executed twice here. A real BMC drops the second one by its sequence number.
//
// The Redfish server implements the service root, Systems, one machine with its reset and boot
// override, and sessions. There are no schemas, events, chassis, managers or accounts. For cipher
// suite 0, only the first step of a session is simulated.
//
// This package is unstable: its Go API may change in any minor release.
package fakebmc

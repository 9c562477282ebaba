// Package redfishserver simulates a Redfish BMC for package fakebmc, and for the tests of this
// module's client. The [Personality] of a BMC sets its quirks: ignored writes, wrong states, late
// effects, required headers, and so on.
//
// The server has the root, Systems, one machine with its reset and boot override, sessions, and the
// monitors of tasks. There are no schemas, events, chassis, managers or accounts. Only the first of
// several Systems has a machine.
package redfishserver

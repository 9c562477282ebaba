// Package fakehttp serves the cluster of package fakes over HTTP. These services are available at
// the paths of an API gateway:
//
//   - Boot Script Service (Cray-HPE/hms-bss and OpenCHAMI/bss)
//   - System Layout Service (hms-sls): hardware search
//   - Configuration Framework Service (config-framework-service, API versions 2 and 3): components
//   - Content Projection Service: deployment
//   - Hardware State Manager (hms-smd): locks and groups
//   - Boot Orchestration Service (bos, version 2): sessions
//   - System Configuration Service (hms-scsd): BMC credentials
//   - Keycloak: token endpoint
//
// [Config.Bare] serves BSS and SLS without the gateway's prefixes. The package also serves Vault,
// with a login for service accounts and the BMC credentials.
//
//	cluster := fakes.New(fakes.Layout{Masters: 3, Workers: 3, Storage: 3})
//	server := httptest.NewServer(fakehttp.New(fakehttp.Config{
//		Cluster:      cluster,
//		ClientSecret: lifecycle.NewSecret("s3cr3t"),
//		RequireToken: true,
//		OnEvent:      func(e fakehttp.Event) { log.Print(e.Method, e.Path, e.Status) },
//	}))
//	svc := bss.New(bss.Config{URL: server.URL + "/apis/bss", HTTP: server.Client(), Tokens: tokens})
//	// GET {server}/apis/sls/v1/search/hardware?extra_properties.Role=Management
//	// GET {server}/apis/cfs/v3/components/x3000c0s4b0n0
//	// GET {server}/apis/v2/cps/deployment?nodes=ncn-w001
//	// POST {server}/apis/smd/hsm/v2/locks/status {"ComponentIDs":["x3000c0s4b0"]}
//	// GET {server}/apis/smd/hsm/v2/groups/compute/members
//	// POST {server}/apis/bos/v2/sessions {"name":"a","operation":"reboot","template_name":"cos","limit":"x1000c0s0b0n0"}
//	// GET {server}/apis/scsd/v1/bmc/creds?targets=x3000c0s4b0
//	// GET {server}/v1/secret/hms-creds/x3000c0s4b0
//	// POST {server}/keycloak/realms/shasta/protocol/openid-connect/token
//
// The responses follow recorded exchanges with the real services, which the tests replay. Like the
// real BSS, this one can lose updates, because a PATCH releases the lock between reading and
// storing. Faults injected into the cluster also apply here. For a lost response or an unreachable
// node, the connection closes without a reply.
//
// Only the routes that this module or a booting node calls are served. Not simulated: the
// per-architecture entries for discovering unknown hosts, Spire's join tokens (the variable stays
// in the command line), signatures that an object store would accept, Keycloak's own keys (tokens
// are opaque), SLS's networks, and CFS sessions. CFS follows its API document and source, CPS only
// its document, and HSM, BOS and SCSD their source. HSM has only compute and application nodes,
// groups and locks, which are selected by component IDs. SCSD requires a list of BMCs. Vault has
// one key-value store, version 1, and accepts one service account.
//
// See also: package fakes for the cluster, and package bss for a client.
//
// This package is unstable: its Go API may change in any minor release.
package fakehttp

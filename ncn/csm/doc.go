// Package csm connects this module to the HTTP services of a Cray System Management (CSM) site: the
// SLS inventory, the configuration framework service (CFS), the content projection service (CPS),
// the nodes' health checks (goss), the locks of the hardware state manager (HSM), the secrets in
// SCSD and Vault, and the tokens with which all of them are called.
//
//	creds := csm.NewCredentialsFile("/etc/lifecycle/credentials.json")
//	tokens := csm.NewTokens(csm.TokensConfig{Gateway: gw, HTTP: client, Credentials: creds, Name: "admin-client"})
//	inv := csm.NewInventory(csm.Config{Gateway: gw, HTTP: client, Tokens: tokens})
//
//	node, err := inv.Node(ctx, "ncn-w001") // {ncn-w001 worker x3000c0s7b0n0 ncn-w001-mgmt}
//
//	svc := bss.New(bss.Config{URL: gw + "/apis/bss", HTTP: client, Tokens: tokens})
//	cfs := csm.NewCFS(csm.Config{Gateway: gw, HTTP: client, Tokens: tokens}) // a services.Configuration
//	cps := csm.NewCPS(csm.Config{Gateway: gw, HTTP: client, Tokens: tokens}) // a services.Projection
//	ims := csm.NewIMS(csm.Config{Gateway: gw, HTTP: client, Tokens: tokens}) // an ncn.Images
//	goss := csm.NewGoss(csm.Config{})                                        // an ncn.Goss
//
//	bmcs := csm.Chain{creds, csm.NewSCSD(csm.Config{Gateway: gw, HTTP: client, Tokens: tokens})} // "bmc/x3000c0s7b0"
//	locks := csm.NewLocks(csm.Config{Gateway: gw, HTTP: client, Tokens: tokens})                 // a power.Locks
//	ctl := power.Guard(ipmi.New(ipmi.Config{Credentials: bmcs}), locks)
//
// The HTTP client carries the site's CA bundle. Each type implements an interface of this module,
// so that other sites can replace single parts.
//
// See also: [Inventory] for the nodes that are accepted, [Tokens] for the renewal of tokens,
// [CredentialsFile] for the file's form, [CFS], [CPS] and [Goss] for how answers are interpreted,
// [Locks] for what counts as locked, [Chain] and [Cache] for several sources of secrets, [Vault]
// and [VaultLogin] for those in Vault.
package csm

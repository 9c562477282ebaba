// Package csm makes an [ncn.Site] a site of HPE's Cray System Management (CSM), 1.2 to 1.7. It
// provides the site's installer and platform, through the extension points that every program has.
//
//	creds := csm.NewCredentialsFile("/etc/lifecycle/credentials.json")
//	tokens := csm.NewTokens(csm.TokensConfig{Gateway: gw, HTTP: client, Credentials: creds, Name: "admin-client"})
//	cfg := csm.Config{Gateway: gw, HTTP: client, Tokens: tokens} // the client has the site's CA bundle
//
//	bmcs := csm.Chain{creds, csm.NewSCSD(cfg)}
//	site := &ncn.Site{Power: power.Guard(ipmi.New(ipmi.Config{Credentials: bmcs}), csm.NewLocks(cfg)), …}
//	csm.Configure(site, csm.NewServices(cfg))
//
// A site can replace each of the [Services]. docs/csm.md compares the result with HPE's procedures.
//
// Examples: ExampleConfigure, ExampleNewTokens and ExampleNewVault.
//
// [Configure] describes the images, backups, actions and tests. A node whose boot parameters have
// metal.no-wipe=0, or lack metal.no-wipe, is armed: its next network boot erases its disks.
// docs/architecture.md explains CSM's abbreviations.
//
// # Clients
//
// [NewServices] describes the clients of SLS, CFS and the other services, and [NewLocks] what
// counts as locked in HSM. Secrets come from [NewCredentialsFile], [NewSCSD] and [NewVault],
// combined by [Chain] and [Cache]. [NewTokens] renews the tokens for the gateway.
//
// Constructors do no I/O: the first use reports a bad configuration as Invalid. All clients are
// safe for concurrent use. A failed request is Unauthenticated, Denied, Unavailable, Canceled or
// Timeout, and a write whose response was lost is Unknown.
package csm

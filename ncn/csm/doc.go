// Package csm adapts an [ncn.Site] to HPE's Cray System Management (CSM), releases 1.2 to 1.7. It
// provides the site's installer and platform, using only ncn's public extension points.
//
//	creds := lifecycle.NewCredentialsFile("/etc/lifecycle/credentials.json")
//	tokens := csm.NewTokens(csm.TokensConfig{Gateway: gw, HTTP: client, Credentials: creds, Name: "admin-client"})
//	cfg := csm.Config{Gateway: gw, HTTP: client, Tokens: tokens} // the client has the site's CA bundle
//
//	bmcs := csm.Chain{creds, csm.NewSCSD(cfg)}
//	site := &ncn.Site{Power: power.Guard(ipmi.New(ipmi.Config{Credentials: bmcs}), csm.NewLocks(cfg)), …}
//	csm.Configure(site, csm.NewServices(cfg))
//
// Each of the [Services] can be replaced. docs/design/csm-parity.md compares this package's
// procedures with HPE's.
//
// See ExampleConfigure, ExampleNewTokens and ExampleNewVault.
//
// [Configure] describes the images, backups, actions and tests. A node is armed if its boot
// parameters have metal.no-wipe=0, or no metal.no-wipe at all: its next network boot erases its
// disks. docs/design/csm-parity.md explains CSM's abbreviations.
//
// # Clients
//
// [NewServices] returns the clients for SLS, CFS and the other services, and [NewLocks] the client
// for HSM's locks. Secrets come from [lifecycle.NewCredentialsFile], [NewSCSD] and [NewVault],
// which can be combined with [Chain] and [Cache]. [NewTokens] obtains and renews gateway tokens.
//
// Constructors do no I/O; an invalid configuration is reported as Invalid on first use. All clients
// are safe for concurrent use. A failed request returns Unauthenticated, Denied, Unavailable,
// Canceled or Timeout. A write whose response was lost returns Unknown.
package csm

package sitefile

import (
	"context"
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/ipmi"
	"github.com/ncnkit/lifecycle/power/redfish"
)

// BMCs configures how programs reach the BMCs, and whether they respect HSM's locks. Pins and
// Systems are keyed by BMC xname; without a gateway, by BMC address or compute node name.
type BMCs struct {
	Protocols []Protocol         `json:"protocols,omitempty"` // in the order in which they are tried. Default: ipmi
	Timeout   lifecycle.Duration `json:"timeout,omitzero"`    // per operation. Default: 10s for IPMI, 20s for Redfish
	Locks     *Locks             `json:"locks,omitempty"`     // query HSM before each command. Default: locks are ignored

	Firmware     Firmware `json:"firmware,omitempty"`     // for boot overrides. Default: uefi
	NetworkFirst bool     `json:"networkFirst,omitempty"` // see ncn.Site.NetworkFirst

	CipherSuites []int          `json:"cipherSuites,omitempty"` // IPMI. Default: 17, 3
	Privilege    ipmi.Privilege `json:"privilege,omitempty"`    // IPMI. Default: administrator

	CA      string              `json:"ca,omitempty"`      // Redfish: PEM file with the only trusted authorities
	Pins    map[string][]string `json:"pins,omitempty"`    // Redfish: SHA-256 fingerprints of a BMC's certificate
	Systems map[string]string   `json:"systems,omitempty"` // Redfish: UUID, serial number or Id of the machine
	Auth    redfish.Auth        `json:"auth,omitempty"`    // Redfish: basic or session. Default: as the BMC offers
}

// Protocol is a protocol that BMCs speak.
type Protocol string

// The protocols.
const (
	IPMI    Protocol = "ipmi"
	Redfish Protocol = "redfish"
)

// Firmware is the kind of boot that a boot override asks for: "uefi" or "legacy".
type Firmware string

// The kinds of boot.
const (
	firmwareUEFI   Firmware = "uefi"
	firmwareLegacy Firmware = "legacy"
)

// Locks lists the cases in which a command is sent to a BMC even though HSM has locked it, is
// unreachable, or does not know it. Each case needs a reason, which is recorded in the journal.
type Locks struct {
	AllowLocked          string    `json:"allowLocked,omitempty"`  // the reason for sending commands to locked BMCs
	AllowLockServiceDown string    `json:"allowUnasked,omitempty"` // the reason for sending commands while HSM is unreachable
	AllowUnlisted        *Unlisted `json:"allowUnlisted,omitempty"`
}

// Unlisted are BMCs that HSM does not know.
type Unlisted struct {
	Reason string   `json:"reason"`
	BMCs   []string `json:"bmcs"` // xnames
}

func (b BMCs) validate(errs *fieldErrors) {
	if b.Firmware != "" && b.Firmware != firmwareUEFI && b.Firmware != firmwareLegacy {
		errs.add("bmcs.firmware must be %s or %s", firmwareUEFI, firmwareLegacy)
	}
	for i, p := range b.Protocols {
		if p != IPMI && p != Redfish {
			errs.add("bmcs.protocols[%d] must be %s or %s", i, IPMI, Redfish)
		}
	}

	hasRedfishSettings := b.CA != "" || len(b.Pins)+len(b.Systems) > 0 || b.Auth != ""
	if hasRedfishSettings && !slices.Contains(b.Protocols, Redfish) {
		errs.add("bmcs has settings for Redfish (ca, pins, systems or auth): add %s to bmcs.protocols", Redfish)
	}
}

// newPowerController returns a controller that tries the protocols in their order.
func (b BMCs) newPowerController(secrets lifecycle.Credentials, roots *x509.CertPool) power.Controller {
	byProtocol := map[Protocol]power.Controller{
		IPMI: ipmi.New(ipmi.Config{
			Credentials: secrets, CipherSuites: b.CipherSuites, Privilege: b.Privilege,
			Timeout: time.Duration(b.Timeout),
		}),
		Redfish: redfish.New(redfish.Config{
			Credentials: secrets, Roots: roots, Pins: b.Pins, Systems: b.Systems, Auth: b.Auth,
			Timeout: time.Duration(b.Timeout),
		}),
	}

	var all []power.Controller
	for _, p := range b.Protocols {
		all = append(all, byProtocol[p])
	}
	switch len(all) {
	case 0:
		return byProtocol[IPMI]
	case 1:
		return all[0]
	}
	return power.Fallback(all...)
}

// withHSMLockGuard wraps ctl so that it checks HSM's locks before each command. It returns ctl
// unchanged if the site file does not set bmcs.locks.
func (s *Site) withHSMLockGuard(ctl power.Controller, locks power.Locks) power.Controller {
	l := s.File.BMCs.Locks
	if l == nil {
		return ctl
	}

	opts := []power.GuardOption{power.OnOverride(func(ctx context.Context, o power.Override) error {
		isInJournal := s.recordOverride(ctx, o)
		if s.OnOverride != nil {
			s.OnOverride(o, isInJournal)
		}
		return nil // a node must not stay off because the journal is down
	})}
	if l.AllowLocked != "" {
		opts = append(opts, power.AllowLocked(l.AllowLocked))
	}
	if l.AllowLockServiceDown != "" {
		opts = append(opts, power.AllowLockServiceDown(l.AllowLockServiceDown))
	}
	if u := l.AllowUnlisted; u != nil {
		opts = append(opts, power.AllowUnlisted(u.Reason, u.BMCs...))
	}
	return power.Guard(ctl, locks, opts...)
}

// ActionLockOverride is the action of the [journal.Request] that records, in a node's run, a BMC
// command that was sent under one of the exceptions in [Locks].
const ActionLockOverride = "bmc-lock-override"

// recordOverride adds an override to the current run, and reports whether it has succeeded. A
// step's message would not do, because a later message or a failure replaces it.
func (s *Site) recordOverride(ctx context.Context, o power.Override) bool {
	run, isInRun := lifecycle.ExecutionFrom(ctx)
	if !isInRun {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	reason := fmt.Sprintf("%s: %s; bmcs.locks permits %q anyway: %s", o.BMC, o.Refusal, o.Write, o.Reason)
	request := journal.Request{Action: ActionLockOverride, Actor: run.Actor, Reason: reason, Time: time.Now().UTC()}
	return s.Journal.Signal(ctx, run.Run, request) == nil
}

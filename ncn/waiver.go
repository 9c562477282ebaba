package ncn

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/ceph"
)

// WaiverRule tells whether a job may continue without a [Check] or an [Action]. Default: Waivable
// for the site's own, and Mandatory for those of a [Platform].
type WaiverRule string

// The values of WaiverRule.
const (
	Waivable  WaiverRule = "waivable"
	Mandatory WaiverRule = "mandatory"
)

func (w WaiverRule) orDefault(isOfSite bool) WaiverRule {
	if isOfSite {
		return cmp.Or(w, Waivable)
	}
	return cmp.Or(w, Mandatory)
}

// Waivers have, by name, the reason for continuing without a [Check] or an [Action] that is
// [Waivable]. docs/actions.md lists such checks. The journal keeps the waivers with the request
// and its actor. A waiver can also name what an earlier job still owes a node (see [Uncordon]), or
// one of these parts of a gate or a check:
//
//	ceph-health       Ceph may have warnings; it must still be able to do without the node
//	test:TITLE        the test of a validation with that title
//
// No waiver accepts a [Loss]. The gates of identity, disks, backups and quorum cannot be waived.
type Waivers map[string]string

const waiveTest = "test:"

// listWaivers returns the names that a request can waive at the site, sorted.
func (s *Site) listWaivers() []string {
	names := []string{ceph.HealthWaiver}
	for _, entry := range s.allScopes() {
		if entry.waiver == Waivable {
			names = append(names, entry.name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// checkNothingMandatoryIsWaived also refuses the job of a program that has laxer rules.
func (s *Site) checkNothingMandatoryIsWaived(w Waivers) error {
	if len(w) == 0 {
		return nil
	}
	for _, entry := range s.allScopes() {
		if entry.waiver != Waivable && w.hasWaiver(entry.name) {
			return lifecycle.Invalid.Errorf("%s is mandatory, and cannot be waived; repair its subject", entry.name)
		}
	}
	return nil
}

func withWaiverName(err error, name string) error { return fmt.Errorf("%w (waiver: %s)", err, name) }

func (w Waivers) validate() error {
	for _, name := range slices.Sorted(maps.Keys(w)) {
		if !isReason(w[name]) {
			return lifecycle.Invalid.Errorf("the waiver of %.100q needs a reason of at most 500 bytes; give one", name)
		}
	}
	return nil
}

func isReason(text string) bool { return strings.TrimSpace(text) != "" && len(text) <= 500 }

func (w Waivers) hasWaiver(check string) bool { return w[check] != "" }

// isWaived reports whether the request that this copy of the site serves has waived a check.
func (s *Site) isWaived(check string) bool {
	return s.request != nil && s.request.Waive.hasWaiver(check)
}

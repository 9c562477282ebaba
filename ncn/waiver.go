package ncn

import (
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
)

// Waivers have, by the name of a check, the reason for going on without that check. The journal
// keeps them with the request and its actor. A name is that of a [Check] or an [Action] of the
// site or its [Platform], of one that an earlier job still owes a node (see [Uncordon]), or one of
// these:
//
//	board             a dead node without a BMC has the DMI UUID of its last backup
//	ceph-health       Ceph may have warnings; it must still be able to do without the node
//	condition         after a reboot with a condition, the condition no longer holds
//	daemonsets        after a reboot or a maintenance, the node's pods of DaemonSets are ready again
//	kept-disks        no other data are at risk from an installer, or from the disks named for a dead node
//	kept-mounts       every file system of the kept disks can be mounted again; the others still are
//	postgres          every Postgres is healthy, and no leader stays on the node
//	power-switch      the outlet of a PDU, which cannot be verified, feeds the node
//	validate          the node passes its tests: see [Platform].Tests
//	workloads         after a reboot or a maintenance, the node's other pods are replaced and ready
//	test:TITLE        the test of a validation with that title
//
// The other checks of identity and disks, and those of backups and quorum, cannot be waived.
type Waivers map[string]string

const (
	waiveCephHealth  = "ceph-health"
	waiveKeptDisks   = "kept-disks"
	waiveMounts      = disk.MountWaiver
	waiveBoard       = "board"
	waivePostgres    = "postgres"
	waivePowerSwitch = "power-switch"
	waiveTest        = "test:"
)

func waivableChecks() []string {
	return []string{
		waiveCephHealth, waivePostgres, stepid.Validate, checkCondition, checkDaemonSets, checkWorkloads,
		waiveKeptDisks, waiveMounts, waiveBoard, waivePowerSwitch,
	}
}

func (w Waivers) validate() error {
	for _, name := range slices.Sorted(maps.Keys(w)) {
		if reason := w[name]; strings.TrimSpace(reason) == "" || len(reason) > 500 {
			return lifecycle.Invalid.Errorf("the waiver of %.100q needs a reason of at most 500 bytes; give one", name)
		}
	}
	return nil
}

func (w Waivers) hasWaiver(check string) bool { return w[check] != "" }

// isWaived reports whether the request that this copy of the site serves has waived a check.
func (s *Site) isWaived(check string) bool { return s.waivers != nil && s.waivers.hasWaiver(check) }

// withWaivers returns a copy of the site for one request.
func (s *Site) withWaivers(w *Waivers) *Site {
	site := *s
	site.waivers = w
	return &site
}

// The built-in checks that a node's work is back.
const (
	checkDaemonSets = "daemonsets"
	checkWorkloads  = "workloads"
)

// checkCondition is the built-in check that a reboot has ended the need for it.
const checkCondition = "condition"

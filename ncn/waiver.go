package ncn

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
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
		waiveCephHealth, waivePostgres, "validate", checkCondition, checkDaemonSets, checkWorkloads, waiveKeptDisks,
		waiveMounts, waiveBoard, waivePowerSwitch,
	}
}

// Waive lets an operation go on without a check: see [Waivers]. The reason is required.
func Waive(check, reason string) Option {
	return optionFunc(func(o *options) {
		if o.spec.Waive == nil {
			o.spec.Waive = Waivers{}
		}
		o.spec.Waive[check] = reason
	})
}

func (w Waivers) validate() error {
	for _, name := range slices.Sorted(maps.Keys(w)) {
		if reason := w[name]; strings.TrimSpace(reason) == "" || len(reason) > 500 {
			return lifecycle.Invalid.Errorf("the waiver of %.100q needs a reason of at most 500 bytes; give one", name)
		}
	}
	return nil
}

// checkWaivedNames refuses a waiver that names nothing.
func (b batch) checkWaivedNames(ctx context.Context) error {
	known := waivableChecks()
	for _, s := range slices.Concat(mapScopes(b.site.allActions()), mapScopes(b.site.allChecks())) {
		known = append(known, s.name)
	}
	for _, name := range slices.Sorted(maps.Keys(b.spec.Waive)) {
		title, isTest := strings.CutPrefix(name, waiveTest)
		if isTest && title != "" || slices.Contains(known, name) {
			continue
		}
		isOwed, err := b.isOwedByAnyNode(ctx, name)
		if err != nil {
			return err
		}
		if !isOwed {
			return lifecycle.Invalid.Errorf("the check %.100q cannot be waived; these can: %s, and test:TITLE",
				name, strings.Join(known, ", "))
		}
	}
	return nil
}

// isOwedByAnyNode reports whether a run has changed one of the nodes, and left the named action or
// check open.
func (b batch) isOwedByAnyNode(ctx context.Context, name string) (bool, error) {
	if !b.spec.Op.inheritsDebts() {
		return false, nil
	}
	for _, host := range b.spec.Hosts {
		runs, err := b.site.loadRunsSince(ctx, host, "")
		if err != nil || slices.ContainsFunc(runs.listDebts(), func(d debt) bool { return d.Name == name }) {
			return err == nil, err
		}
	}
	return false, nil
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

// skipWaivedSteps replaces each built-in step whose ID names a waived check.
func (w Waivers) skipWaivedSteps(r *runbook) {
	for i, s := range r.steps {
		if w.hasWaiver(s.ID) && slices.Contains(waivableChecks(), s.ID) {
			r.steps[i] = w.waivedStep(s.ID, s.ID)
		}
	}
}

func (w Waivers) waivedStep(id, check string) lifecycle.Step {
	return noOpStep(id, "the check "+check+" is waived: "+printable.SanitizeLine(w[check], 500))
}

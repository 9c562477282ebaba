package ncn

import (
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/ncn/internal/platform"
)

// Waivers have, by the name of a health check, the reason for going on without that check. The
// journal keeps them with the request and its actor. The names are:
//
//	ceph-health       Ceph may have warnings; it must still be able to do without the node
//	configuration     the state of the node in CFS, before and after the boot
//	dvs               two other workers serve DVS
//	health-command    Site.HealthCommand
//	hooks             the site has no Hook objects of its own
//	image-role        the name of a new image does not show that it is for another role
//	iscsi-sessions    the site has a command that renews the sessions of iSCSI clients
//	iscsi-targets     two other workers are iSCSI targets, and the node becomes one again
//	key-pods          the node's etcd and speaker pods have started
//	nexus-images      the other workers have the images of Nexus
//	postgres          every Postgres is healthy, and no leader stays on the node
//	release-upgrade   CSM's scripts have prepared the cluster for the image's release
//	worker-prechecks  prechecks_for_worker_reboots passes
//	test:TITLE        the test of a validation with that title
//
// The checks of identity, disks, backups and quorum cannot be waived.
type Waivers map[string]string

const (
	waiveCephHealth    = "ceph-health"
	waiveConfiguration = "configuration"
	waiveHealthCommand = "health-command"
	waivePostgres      = "postgres"
	waiveTest          = "test:"
)

func waivableChecks() []string {
	return []string{
		waiveCephHealth, waiveConfiguration, platform.CheckDVS, waiveHealthCommand, platform.CheckHooks,
		platform.CheckISCSISessions, platform.CheckISCSITargets, "key-pods", "nexus-images", waivePostgres,
		platform.CheckImageRole, platform.CheckReleaseUpgrade, "worker-prechecks",
	}
}

// Waive lets an operation go on without a health check: see [Waivers]. The reason is required.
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
		title, isTest := strings.CutPrefix(name, waiveTest)
		switch reason := w[name]; {
		case (!isTest || title == "") && !slices.Contains(waivableChecks(), name):
			return lifecycle.Invalid.Errorf("the check %.100q cannot be waived; these can: %s, and test:TITLE",
				name, strings.Join(waivableChecks(), ", "))
		case strings.TrimSpace(reason) == "" || len(reason) > 500:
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

// skipWaivedSteps replaces each step whose ID names a waived check by a step that does nothing.
func (w Waivers) skipWaivedSteps(r runbook) {
	for i, s := range r.steps {
		check := s.ID
		if check == "configured" {
			check = waiveConfiguration
		}
		if w.hasWaiver(check) {
			r.steps[i] = noOpStep(s.ID, "the check "+check+" is waived: "+printable.SanitizeLine(w[check], 500))
		}
	}
}

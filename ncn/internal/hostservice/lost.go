package hostservice

import (
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// checkNothingIsLost returns a Precondition error if a running service has been removed without a
// successor, if a mount has been removed, or if an installed unit has been disabled.
func (s Sample) checkNothingIsLost() error {
	for _, name := range s.baseline.Running {
		if isService(name) && s.units[name].isRemoved() && !s.hasSuccessor(name) {
			return lifecycle.Precondition.Errorf("%s ran before, but has been removed; install it again", name)
		}
	}

	// A service whose mount is gone would start on an empty directory, and look healthy.
	for _, name := range s.baseline.Active {
		if strings.HasSuffix(name, ".mount") && s.units[name].isRemoved() && !packageMount.MatchString(name) {
			return lifecycle.Precondition.Errorf("%s was mounted before, but has been removed; "+
				"add it to /etc/fstab again", name)
		}
	}

	for _, name := range s.baseline.Enabled {
		unit := s.units[name]
		stillStarts := slices.Contains(s.boot, name) || unit["TriggeredBy"] != ""
		if state := unit["UnitFileState"]; state == "masked" || state == "disabled" && !stillStarts {
			return lifecycle.Precondition.Errorf("%s was enabled before, but is now %s; enable it again", name, state)
		}
	}
	return nil
}

// hasSuccessor reports whether a service that did not run before has replaced the removed one. An
// unrelated new service does not count, because a large update often adds one. A unit that keeps
// its old name as an alias needs no successor, since systemctl still finds it.
func (s Sample) hasSuccessor(removed string) bool {
	return slices.ContainsFunc(s.boot, func(name string) bool {
		unit := s.units[name]
		hasStarted := unit.isRunning() && !slices.Contains(s.baseline.Running, name)
		isRival := slices.Contains(strings.Fields(unit["Conflicts"]), removed)
		return hasStarted && (isRival || familyOf(name) == familyOf(removed))
	})
}

var (
	versionOrSuffix = regexp.MustCompile(`-?\d[\d.]*\d|-?\d|\.\w+$`)
	// packageMount matches the mounts that come and go with packages and keep no data: the kernel's
	// file systems, and those of snaps, which have one for each revision.
	packageMount = regexp.MustCompile(`^((var-lib-snapd-)?snap|dev|proc|run|sys)-|^(tmp|var-lib-nfs-rpc_pipefs)\.`)
	// timeDaemon matches services that replace each other, not all of which declare the conflict.
	timeDaemon = regexp.MustCompile(`^(chronyd?|(open)?ntp(d|sec)?|systemd-timesyncd)\.service$`)
)

// familyOf returns what all versions of a service have in common, such as "php-fpm" for
// php8.2-fpm.service.
func familyOf(name string) string {
	if timeDaemon.MatchString(name) {
		return "ntp"
	}
	return versionOrSuffix.ReplaceAllString(name, "")
}

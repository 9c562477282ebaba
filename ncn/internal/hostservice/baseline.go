package hostservice

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// Baseline lists the services and sockets that systemd started at boot before a node's disruption.
type Baseline = disruption.Services

// Sample is the state of a node's services at one moment.
type Sample struct {
	baseline Baseline
	boot     []string // the services that start at boot now
	units    map[string]properties
}

// properties are what "systemctl show" prints for a service (org.freedesktop.systemd1(5)).
type properties map[string]string

func (p properties) isRemoved() bool { return p["LoadState"] == "not-found" }

func (p properties) isRunning() bool {
	state := p["SubState"]
	return state == "running" || state == "listening" || strings.HasPrefix(state, "reload")
}

// isIdle reports whether the service has exited cleanly, and its socket or timer can start it
// again. The start time distinguishes it from a service whose dependency has failed.
func (p properties) isIdle() bool {
	return p["SubState"] == "dead" && p["TriggeredBy"] != "" && p["ExecMainStartTimestampMonotonic"] != "0"
}

func (p properties) hasFailed() bool {
	return p["SubState"] == "failed" || strings.HasPrefix(p["SubState"], "auto-restart")
}

// ReadBaseline returns the node's present baseline.
func ReadBaseline(ctx context.Context, m machine.Machine) (Baseline, error) {
	sample, err := ReadSample(ctx, m, Baseline{})
	if err != nil {
		return Baseline{}, err
	}

	var baseline Baseline
	for _, name := range sample.boot {
		switch unit := sample.units[name]; {
		case unit.isRemoved(): // It counts as new if an update installs it.
		case unit.isRunning():
			baseline.Running = append(baseline.Running, name)
		default:
			baseline.Others = append(baseline.Others, name)
		}
	}
	return baseline, nil
}

// ReadSample returns the state of the services that start at boot, and of those that ran before.
func ReadSample(ctx context.Context, m machine.Machine, b Baseline) (Sample, error) {
	listing, err := query(ctx, m, machine.ScriptCommand("ncn.service-states", strings.Join(b.Running, " ")))
	if err != nil {
		return Sample{}, fmt.Errorf("cannot list the systemd services: %w", err)
	}
	return parseSample(b, listing)
}

// maxBootListBytes keeps a node from filling the lock table. Debian's list has about 2 KiB.
const maxBootListBytes = 64 << 10

// anyUnitName also matches the long names that systemd derives from device paths.
var anyUnitName = regexp.MustCompile(`^[\w:.@\\-]{1,255}$`)

// parseSample parses the output of service-states.sh.
func parseSample(b Baseline, listing string) (Sample, error) {
	malformed := lifecycle.Precondition.Errorf("the list of services is malformed; check systemctl on the node")
	paragraphs := strings.Split(listing, "\n\n")
	bootList, states := paragraphs[0], paragraphs[1:]
	s := Sample{baseline: b, boot: strings.Fields(bootList), units: map[string]properties{}}
	names := slices.Concat(s.boot, b.Running)
	if len(s.boot) == 0 || len(bootList) > maxBootListBytes || len(states) != len(names) {
		return Sample{}, malformed
	}

	for i, name := range names {
		unit := properties{}
		for line := range strings.Lines(states[i]) {
			key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
			unit[key] = value
		}
		if !anyUnitName.MatchString(name) || unit["SubState"] == "" {
			return Sample{}, malformed
		}
		s.units[name] = unit
	}
	return s, nil
}

// Check returns a Precondition error if a service of the baseline is down, if a new service has
// failed, or if either kind has restarted since the earlier sample, which may be zero.
func (s Sample) Check(earlier Sample) error {
	for _, name := range s.baseline.Running {
		unit := s.units[name]
		if !unit.isRunning() && !unit.isIdle() && !unit.isRemoved() {
			return newFault(name, fmt.Sprintf("ran before, but is now %.30q", unit["SubState"]))
		}
	}

	if failed := s.ListNewFailed(); len(failed) > 0 {
		return newFault(failed[0], "is new, and has failed")
	}

	for _, name := range slices.Concat(s.baseline.Running, s.listNew()) {
		before, after := earlier.units[name], s.units[name]
		if before.isRunning() && after.isRunning() && before["InvocationID"] != after["InvocationID"] {
			return newFault(name, "has restarted during the check")
		}
	}
	return nil
}

func newFault(unit, problem string) error {
	return lifecycle.Precondition.Errorf("%s %s; see journalctl -u %[1]s", unit, problem)
}

// ListRemoved returns the services that ran before, and that the node no longer has.
func (s Sample) ListRemoved() []string {
	return slices.DeleteFunc(slices.Clone(s.baseline.Running), func(name string) bool {
		return !s.units[name].isRemoved()
	})
}

// ListNewFailed returns the failed services that start at boot, and are not in the baseline.
func (s Sample) ListNewFailed() []string {
	return slices.DeleteFunc(s.listNew(), func(name string) bool { return !s.units[name].hasFailed() })
}

func (s Sample) listNew() []string {
	return slices.DeleteFunc(slices.Clone(s.boot), func(name string) bool {
		isKnown := slices.Contains(s.baseline.Running, name) || slices.Contains(s.baseline.Others, name)
		return isKnown || s.units[name].isRemoved()
	})
}

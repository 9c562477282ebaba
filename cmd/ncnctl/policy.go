package main

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/timewindow"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// policyFlags has the common fields of a [rollout.Policy]. Programs can set the others.
type policyFlags struct {
	MaxConcurrent  int                  `placeholder:"N" help:"Nodes to work on at once. Default: 1."`
	MaxUnavailable rollout.IntOrPercent `placeholder:"N|N%" help:"Limit on nodes out of service. Default: --max-concurrent."`
	Canary         int                  `placeholder:"N" help:"Nodes that must succeed before the others start."`
	Wave           rollout.IntOrPercent `placeholder:"N|N%" help:"Size of each wave. Default: no waves."`
	Soak           time.Duration        `placeholder:"TIME" help:"Pause between nodes, or between canaries and waves."`
	MaxPerZone     int                  `placeholder:"N" help:"Nodes to work on at once per zone or cabinet."`
	ZoneByZone     bool                 `help:"Finish one zone or cabinet before the next begins."`
	FailureBudget  rollout.IntOrPercent `placeholder:"N|N%" help:"Failed nodes to tolerate before halting. Default: 0."`
	Window         []windowFlag         `sep:"none" help:"When nodes may start: 'Mon-Fri 22:00-05:00 Europe/Zurich'. Default zone: UTC."`
	NotBefore      timeFlag             `placeholder:"TIME" help:"Earliest start, such as 2030-01-31T18:00:00Z."`
	NotAfter       timeFlag             `placeholder:"TIME" help:"Do not start any more nodes after this time."`
}

// removeZoneFlagsOfUpgrade removes the flags that an upgrade rejects, because it has its own order.
func removeZoneFlagsOfUpgrade(parser *kong.Kong) error {
	isForZones := func(f *kong.Flag) bool { return f.Name == "max-per-zone" || f.Name == "zone-by-zone" }
	for _, command := range parser.Model.Children {
		if command.Name == "upgrade" {
			command.Flags = slices.DeleteFunc(command.Flags, isForZones)
		}
	}
	return nil
}

func (f policyFlags) toPolicy() rollout.Policy {
	p := rollout.Policy{
		MaxConcurrent:  f.MaxConcurrent,
		MaxUnavailable: f.MaxUnavailable,
		MaxPerGroup:    f.MaxPerZone,
		Serial:         f.ZoneByZone,
		Canary:         f.Canary,
		Waves:          rollout.Waves{Size: f.Wave, Soak: lifecycle.Duration(f.Soak)},
		Budget:         rollout.Budget{Total: f.FailureBudget},
		NotBefore:      f.NotBefore.value,
		NotAfter:       f.NotAfter.value,
	}
	for _, w := range f.Window {
		p.Windows = append(p.Windows, w.Window)
	}
	return p
}

// timeFlag is the value of a flag that takes a date and a time.
type timeFlag struct{ value time.Time }

// UnmarshalText reads a time.
func (t *timeFlag) UnmarshalText(text []byte) (err error) {
	t.value, err = timewindow.ParseTime(string(text))
	return err
}

// windowFlag is a [rollout.Window] as people type it: "Mon-Fri,Sun 22:00-05:00 Europe/Zurich".
type windowFlag struct{ rollout.Window }

// UnmarshalText reads a window. The library checks the times and the zone.
func (w *windowFlag) UnmarshalText(text []byte) error {
	parsed, err := timewindow.Parse(string(text))
	w.Window = rollout.Window(parsed)
	return err
}

// formatWindow returns a window in the form that people type, with its time zone.
func formatWindow(w rollout.Window) string { return timewindow.Window(w).String() }

// describePolicy says what a policy means for this number of hosts.
func describePolicy(p rollout.Policy, hosts int, keepsGoing bool) string {
	parts := []string{describeConcurrency(p.MaxConcurrent)}
	add := func(isSet bool, format string, args ...any) {
		if isSet {
			parts = append(parts, fmt.Sprintf(format, args...))
		}
	}

	var unset rollout.IntOrPercent
	add(p.MaxUnavailable != unset, "at most %d unavailable", p.MaxUnavailable.HostCount(hosts))
	add(p.Budget.Total == unset && !keepsGoing, "halts at the first failure")
	add(p.Budget.Total == unset && keepsGoing, "continues after a failure")
	add(p.Budget.Total != unset, "up to %s may fail", p.Budget.Total)

	add(p.Canary == 1, "1 canary node")
	add(p.Canary > 1, "%d canary nodes", p.Canary)
	add(p.Waves.Size != unset, "waves of %s", p.Waves.Size)
	hasWaves := p.Canary > 0 || p.Waves.Size != unset
	add(p.Waves.Soak > 0 && hasWaves, "%v between waves", p.Waves.Soak)
	add(p.Waves.Soak > 0 && !hasWaves, "%v between nodes", p.Waves.Soak)

	for _, w := range p.Windows {
		parts = append(parts, "nodes start only during "+formatWindow(w))
	}
	add(!p.NotBefore.IsZero(), "not before %s", formatTime(p.NotBefore))
	add(!p.NotAfter.IsZero(), "no node starts after %s", formatTime(p.NotAfter))
	return strings.Join(parts, "; ")
}

func describeConcurrency(nodes int) string {
	if nodes <= 1 {
		return "one node at a time"
	}
	return fmt.Sprintf("up to %d nodes at a time", nodes)
}

// describeZoneLimits describes the user's own limits, without those that a job adds for its order.
func describeZoneLimits(p rollout.Policy) string {
	var parts []string
	if p.Serial {
		parts = append(parts, "one at a time")
	}
	if p.MaxPerGroup > 0 {
		parts = append(parts, describeConcurrency(p.MaxPerGroup)+" in each")
	}
	return strings.Join(parts, "; ")
}

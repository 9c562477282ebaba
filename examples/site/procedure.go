package site

import (
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// Timeouts limit the waits for management nodes. See [ncn.Timeouts] for each wait and its default.
type Timeouts struct {
	Boot          Duration `json:"boot,omitzero"`
	Drain         Duration `json:"drain,omitzero"`
	Capacity      Duration `json:"capacity,omitzero"`
	Services      Duration `json:"services,omitzero"`
	Configuration Duration `json:"configuration,omitzero"`
	Validation    Duration `json:"validation,omitzero"`
	Outage        Duration `json:"outage,omitzero"`
}

func (t Timeouts) toNCNTimeouts() ncn.Timeouts {
	return ncn.Timeouts{
		Boot: t.Boot.Duration, Drain: t.Drain.Duration, Capacity: t.Capacity.Duration, Services: t.Services.Duration,
		Configuration: t.Configuration.Duration, Validation: t.Validation.Duration, Outage: t.Outage.Duration,
	}
}

// Command is the site's own command before or after each node: see [ncn.NodeCommand].
type Command struct {
	Name    string           `json:"name"`
	Run     string           `json:"run"`              // script; $NODE has the node's name
	Host    string           `json:"host,omitempty"`   // node that runs the script. Default: the node itself
	Roles   []lifecycle.Role `json:"roles,omitempty"`  // Default: all
	Timeout Duration         `json:"timeout,omitzero"` // Default: 10m
}

func toNCNNodeCommands(commands []Command) (all []ncn.NodeCommand) {
	for _, c := range commands {
		all = append(all, ncn.NodeCommand{
			Name: c.Name, Script: c.Run, On: c.Host, Roles: c.Roles, Timeout: c.Timeout.Duration,
		})
	}
	return all
}

// maxTimeout keeps the sums of limits, which steps have, from overflowing.
const maxTimeout = 8760 * time.Hour

func (f *File) validateTimeoutsAndHooks(wrong *fieldErrors) {
	t := f.Timeouts.toNCNTimeouts()
	if min(t.Boot, t.Drain, t.Capacity, t.Services, t.Configuration, t.Validation, t.Outage) < 0 {
		wrong.add("timeouts has a negative time: want one such as 30m")
	}
	if max(t.Boot, t.Drain, t.Capacity, t.Services, t.Configuration, t.Validation, t.Outage) > maxTimeout {
		wrong.add("timeouts has a time above a year: want at most 8760h")
	}
	if f.isComputeOnly() && (len(f.BeforeNode)+len(f.AfterNode) > 0 || f.Timeouts != Timeouts{}) {
		wrong.add("timeouts, beforeNode and afterNode are only for management nodes: use the keys of compute")
	}
	validateHookCommands(wrong, "beforeNode", f.BeforeNode)
	validateHookCommands(wrong, "afterNode", f.AfterNode)
}

func validateHookCommands(wrong *fieldErrors, key string, commands []Command) {
	for i, c := range toNCNNodeCommands(commands) {
		if err := c.Check(); err != nil {
			wrong.add("%s: %s", key, lifecycle.CauseText(err))
		}
		if slices.ContainsFunc(commands[:i], func(other Command) bool { return other.Name == c.Name }) {
			wrong.add("%s has %q twice: rename one", key, c.Name)
		}
	}
}

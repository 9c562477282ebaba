package site

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

// Timeouts limit the waits for management nodes. See [ncn.Timeouts] for each wait and its default.
type Timeouts struct {
	Boot          lifecycle.Duration `json:"boot,omitzero"`
	Install       lifecycle.Duration `json:"install,omitzero"`
	Drain         lifecycle.Duration `json:"drain,omitzero"`
	Capacity      lifecycle.Duration `json:"capacity,omitzero"`
	Services      lifecycle.Duration `json:"services,omitzero"`
	MinReady      lifecycle.Duration `json:"minReady,omitzero"`
	Configuration lifecycle.Duration `json:"configuration,omitzero"`
	Validation    lifecycle.Duration `json:"validation,omitzero"`
	Outage        lifecycle.Duration `json:"outage,omitzero"`
}

func (t Timeouts) toNCNTimeouts() ncn.Timeouts {
	return ncn.Timeouts{
		Boot:          time.Duration(t.Boot),
		Drain:         time.Duration(t.Drain),
		Capacity:      time.Duration(t.Capacity),
		Services:      time.Duration(t.Services),
		Configuration: time.Duration(t.Configuration),
		Validation:    time.Duration(t.Validation),
		Outage:        time.Duration(t.Outage),
		Install:       time.Duration(t.Install),
		MinReady:      time.Duration(t.MinReady),
	}
}

// Action is the site's own change in a phase of the procedure: see [ncn.Action] and [ncn.Script].
type Action struct {
	Name    string      `json:"name"`
	Phase   Phase       `json:"phase"`
	Applies ncn.Applies `json:"applies"` // always or on-request
	Limits

	Run     string             `json:"run,omitempty"`    // script; $NODE has the node's name
	Check   string             `json:"check,omitempty"`  // script that ends with status 0 if the effect of Run is in place
	Host    string             `json:"host,omitempty"`   // node that runs both, or "controller". Default: the node itself
	Timeout lifecycle.Duration `json:"timeout,omitzero"` // Default: 1h
	// Program replaces the script by a program and its arguments: see [maintenance.Program].
	Program []string `json:"program,omitempty"`
}

// Phase is an [ncn.Phase] in a site file.
type Phase ncn.Phase

// UnmarshalJSON also accepts false, because YAML parses an unquoted off as a boolean.
func (p *Phase) UnmarshalJSON(text []byte) error {
	if string(text) == "false" {
		*p = Phase(ncn.Off)
		return nil
	}
	return json.Unmarshal(text, (*string)(p))
}

// Check is the site's own condition: see [ncn.Check].
type Check struct {
	Name    string         `json:"name"`
	Before  ncn.CheckStage `json:"before,omitempty"`  // Default: return
	Applies ncn.Applies    `json:"applies,omitempty"` // Default: always
	Limits

	Run     string             `json:"run"`              // script; $NODE has the node's name
	Host    string             `json:"host,omitempty"`   // node that runs the script, or "controller". Default: the node itself
	Timeout lifecycle.Duration `json:"timeout,omitzero"` // Default: 10m

	ClusterWide bool `json:"clusterWide,omitempty"` // a failure before a disruption halts the job, deferring no node
}

// Condition determines whether a node needs a reboot or maintenance; see [ncn.Condition].
type Condition struct {
	Name string `json:"name"`
	Run  string `json:"run"` // script on the node; status 0 means yes, and 1 means no
}

func (f *File) ncnConditions() (all []ncn.Condition) {
	for _, c := range f.Conditions {
		all = append(all, ncn.Condition{Name: c.Name, Script: c.Run})
	}
	return all
}

// Limits restrict an action or a check.
type Limits struct {
	Operations []ncn.Op         `json:"operations,omitempty"` // Default: all
	Roles      []lifecycle.Role `json:"roles,omitempty"`      // Default: all
	Waiver     ncn.WaiverRule   `json:"waiver,omitempty"`     // waivable or mandatory. Default: waivable
}

func (f *File) ncnActions() (all []ncn.Action) {
	for _, a := range f.Actions {
		var work ncn.Work = ncn.Script{Run: a.Run, Check: a.Check, On: a.Host, Timeout: time.Duration(a.Timeout)}
		if len(a.Program) > 0 {
			work = maintenance.Program(a.Program[0], a.Program[1:]...)
		}
		all = append(all, ncn.Action{
			Name: a.Name, Phase: ncn.Phase(a.Phase), Applies: a.Applies, Ops: a.Operations, Roles: a.Roles,
			Waiver: a.Waiver, Do: work,
		})
	}
	return all
}

func (f *File) ncnChecks() (all []ncn.Check) {
	for _, c := range f.Checks {
		all = append(all, ncn.Check{
			Name: c.Name, Before: c.Before, Applies: c.Applies, Ops: c.Operations, Roles: c.Roles,
			Waiver: c.Waiver, Script: c.Run, On: c.Host, Timeout: time.Duration(c.Timeout), ClusterWide: c.ClusterWide,
		})
	}
	return all
}

// maxTimeout prevents overflow in the steps that add several timeouts together.
const maxTimeout = 8760 * time.Hour

func (f *File) validateProcedure(wrong *fieldErrors) {
	t := f.Timeouts.toNCNTimeouts()
	times := []time.Duration{
		t.Boot, t.Install, t.Drain, t.Capacity, t.Services, t.MinReady, t.Configuration, t.Validation, t.Outage,
	}
	if slices.Min(times) < 0 {
		wrong.add("timeouts has a negative time: want one such as 30m")
	}
	if slices.Max(times) > maxTimeout {
		wrong.add("timeouts has a time above a year: want at most 8760h")
	}

	hasManagementSettings := len(f.Actions)+len(f.Checks)+len(f.Conditions) > 0 || f.Timeouts != Timeouts{}
	if f.isComputeOnly() && hasManagementSettings {
		wrong.add("timeouts, actions, checks and conditions are only for management nodes: use the keys of compute")
	}
	for _, a := range f.Actions {
		hasScriptKeys := a.Run != "" || a.Check != "" || a.Host != "" || a.Timeout != 0
		if len(a.Program) > 0 && hasScriptKeys {
			wrong.add("the action %q has a program: leave run, check, host and timeout out", a.Name)
		}
	}
	own := &ncn.Site{
		Actions: f.ncnActions(), Checks: f.ncnChecks(), Conditions: f.ncnConditions(), DisposablePaths: f.Disposable,
	}
	if err := own.Check(); err != nil {
		wrong.add("%s", lifecycle.CauseText(err))
	}
}

package actions_test

import (
	"context"
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestMalformedActionsAndChecksAreInvalid(t *testing.T) {
	tests := map[string]func(*ncn.Action, *ncn.Check){
		"no name":                 func(a *ncn.Action, _ *ncn.Check) { a.Name = "" },
		"slash":                   func(a *ncn.Action, _ *ncn.Check) { a.Name = "a/b" },
		"long name":               func(_ *ncn.Action, c *ncn.Check) { c.Name = strings.Repeat("c", 101) },
		"duplicate":               func(a *ncn.Action, c *ncn.Check) { c.Name = a.Name },
		"built-in name":           func(_ *ncn.Action, c *ncn.Check) { c.Name = "validate" },
		"no phase":                func(a *ncn.Action, _ *ncn.Check) { a.Phase = "" },
		"no Applies":              func(a *ncn.Action, _ *ncn.Check) { a.Applies = "" },
		"unknown Applies":         func(_ *ncn.Action, c *ncn.Check) { c.Applies = "never" },
		"no work":                 func(a *ncn.Action, _ *ncn.Check) { a.Do = nil },
		"nil Func":                func(a *ncn.Action, _ *ncn.Check) { a.Do = ncn.Func(nil) },
		"Op is missing the phase": func(a *ncn.Action, _ *ncn.Check) { a.Ops = []ncn.Op{ncn.OpBackup} },
		"unknown role":            func(a *ncn.Action, _ *ncn.Check) { a.Roles = []lifecycle.Role{"compute"} },
		"roles for a job": func(a *ncn.Action, _ *ncn.Check) {
			a.Phase = ncn.AfterJob
			a.Roles = []lifecycle.Role{lifecycle.Worker}
		},
		"empty script":    func(a *ncn.Action, _ *ncn.Check) { a.Do = ncn.Script{Run: " \n"} },
		"CR in a script":  func(a *ncn.Action, _ *ncn.Check) { a.Do = ncn.Script{Run: "# a\rfalse"} },
		"CR in its check": func(a *ncn.Action, _ *ncn.Check) { a.Do = ncn.Script{Run: "true", Check: "# a\rfalse"} },
		"CR in a check":   func(_ *ncn.Action, c *ncn.Check) { c.Run, c.Script = nil, "# a\rfalse" },
		"script on a node that is off": func(a *ncn.Action, _ *ncn.Check) {
			a.Phase = ncn.Off
			a.Do = ncn.Script{Run: "true"}
		},
		"unknown stage":       func(_ *ncn.Action, c *ncn.Check) { c.Before = "lunch" },
		"empty check":         func(_ *ncn.Action, c *ncn.Check) { c.Run = nil },
		"script and function": func(_ *ncn.Action, c *ncn.Check) { c.Script = "true" },
		"function on a node":  func(_ *ncn.Action, c *ncn.Check) { c.On = worker },
		"negative timeout":    func(_ *ncn.Action, c *ncn.Check) { c.Timeout = -1 },
	}

	for name, spoil := range tests {
		rig.Subtest(t, name, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			spoil(p.addAction("a", ncn.Drained), p.addCheck("c", ncn.Return))

			require.ErrorIs(t, f.Site.Check(), lifecycle.Invalid)
			p.requireRefused(ncn.Reboot(t.Context(), f.Site.Host(worker)), lifecycle.Invalid)
			require.NoError(t, ncn.Disarm(t.Context(), f.Site.Host(worker)), "disarming must always be possible")
		})
	}
}

func TestBadUseOfAnActionOrCheckIsInvalid(t *testing.T) {
	tests := map[string][]ncn.Option{
		"unknown action":  {ncn.WithAction("x", nil)},
		"unknown check":   {ncn.Spec{Checks: []ncn.Use{{Name: "a"}}}},
		"named twice":     {ncn.WithAction("a", nil), ncn.WithAction("a", nil)},
		"other role":      {ncn.WithAction("masters", nil)},
		"other operation": {ncn.WithAction("rebuilds", nil)},
		"no JSON":         {ncn.WithAction("a", map[string]any{"f": t.Name})},
		"unknown waiver":  {ncn.Waive("x", "why not")},
	}

	for name, opts := range tests {
		rig.Subtest(t, name, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			p.addAction("a", ncn.Drained)
			p.addAction("masters", ncn.Drained).Roles = []lifecycle.Role{lifecycle.Master}
			p.addAction("rebuilds", ncn.Drained).Ops = []ncn.Op{ncn.OpRebuild}

			p.requireRefused(ncn.Reboot(t.Context(), f.Site.Host(worker), opts...), lifecycle.Invalid)
		})
	}
}

func TestBadWorkIsRefusedBeforeAnyChange(t *testing.T) {
	good := lifecycle.Step{ID: "s", Effect: lifecycle.Idempotent, Do: func(context.Context) error { return nil }}
	withPlan := func(plan func(ncn.Task) (json.RawMessage, error)) rig.CustomWork {
		return rig.CustomWork{OnPlan: plan, OnSteps: rig.FixedSteps([]lifecycle.Step{good}).OnSteps}
	}
	final := good
	final.ID = "final"
	tests := map[string]struct {
		phase ncn.Phase
		work  ncn.Work
		want  lifecycle.Kind
	}{
		"Plan fails": {
			phase: ncn.Booted,
			work: withPlan(func(ncn.Task) (json.RawMessage, error) {
				return nil, lifecycle.Denied
			}),
			want: lifecycle.Denied,
		},
		"no JSON": {
			phase: ncn.Booted,
			work: withPlan(func(ncn.Task) (json.RawMessage, error) {
				return json.RawMessage("{"), nil
			}),
			want: lifecycle.Invalid,
		},
		"Plan panics": {
			phase: ncn.Booted,
			work:  withPlan(func(ncn.Task) (json.RawMessage, error) { panic("bug") }),
			want:  lifecycle.Internal,
		},
		"Steps panics": {
			phase: ncn.Booted,
			work:  ncn.Steps(func(ncn.Task) []lifecycle.Step { panic("bug") }),
			want:  lifecycle.Internal,
		},
		"no steps": {phase: ncn.Booted, work: rig.FixedSteps(nil), want: lifecycle.Invalid},
		"no Do": {
			phase: ncn.Drained,
			work:  rig.FixedSteps([]lifecycle.Step{{Effect: lifecycle.OneShot}}),
			want:  lifecycle.Invalid,
		},
		"duplicate ID": {
			phase: ncn.Booted,
			work:  rig.FixedSteps([]lifecycle.Step{good, good}),
			want:  lifecycle.Invalid,
		},
		"final before job": {
			phase: ncn.BeforeJob,
			work:  rig.FixedSteps([]lifecycle.Step{good}, final),
			want:  lifecycle.Invalid,
		},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, threeWorkers(), func(t *testing.T, f *rig.Fixture) {
			p := newProgram(f)
			p.addAction("a", tt.phase).Do = tt.work

			err := ncn.Reboot(t.Context(), f.Site.Host(worker))

			p.requireRefused(err, tt.want)
			require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
		})
	}
}

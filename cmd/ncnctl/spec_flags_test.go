package main

import (
	"encoding/json"
	"os"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/internal/specflags"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestEverySpecFieldComesBackFromTheAdvisedCommandOrIsReported(t *testing.T) {
	image := &ncn.ImageRef{Path: "boot-images", Version: "1"}
	uses := []ncn.Use{{Name: "patch", Params: map[string]any{"text": "a,b", "quoted": "2", "number": 2}}}
	waivers := ncn.Waivers{"workloads": "x"}
	tests := map[string]struct {
		spec        ncn.Spec
		wantOmitted []string
	}{
		"Image":                {spec: ncn.Spec{Op: ncn.OpRebuild, Image: image}},
		"WorkerImage":          {spec: ncn.Spec{Op: ncn.OpUpgrade, WorkerImage: image}},
		"StorageImage":         {spec: ncn.Spec{Op: ncn.OpUpgrade, StorageImage: image}},
		"Configuration":        {spec: ncn.Spec{Op: ncn.OpRollback, Configuration: "a"}},
		"StorageConfiguration": {spec: ncn.Spec{Op: ncn.OpUpgrade, Image: image, StorageConfiguration: "a"}},
		"Paths":                {spec: ncn.Spec{Op: ncn.OpBackup, Paths: []string{"srv/a,b", "opt"}}},
		"Force":                {spec: ncn.Spec{Op: ncn.OpPowerOff, Force: "it hangs"}},
		"Drain":                {spec: ncn.Spec{Op: ncn.OpDrain, Drain: &ncn.DrainArgs{KeepEmptyDir: true}}},
		"Docs":                 {spec: ncn.Spec{Op: ncn.OpRebuild, Docs: os.DevNull}},
		"Actions":              {spec: ncn.Spec{Op: ncn.OpMaintain, Actions: uses}},
		"Checks":               {spec: ncn.Spec{Op: ncn.OpReboot, Checks: uses}},
		"If":                   {spec: ncn.Spec{Op: ncn.OpReboot, If: ncn.RebootRequired}},
		"RebootIf":             {spec: ncn.Spec{Op: ncn.OpMaintain, Actions: uses, RebootIf: ncn.RebootRequired}},
		"Waive":                {spec: ncn.Spec{Op: ncn.OpReboot, Waive: waivers}},
		"Policy":               {spec: ncn.Spec{Op: ncn.OpReboot, Policy: rollout.Policy{MaxConcurrent: 2}}},
		"Consent": {
			spec: ncn.Spec{Op: ncn.OpReboot, Consent: map[string]ncn.Consent{"ncn-w001": {Waive: waivers}}},
		},

		"GlobalData": {ncn.Spec{Op: ncn.OpRebuild, GlobalData: map[string]any{"a": 1}}, []string{"global data"}},
		"Validate":   {ncn.Spec{Op: ncn.OpReboot, Validate: &ncn.ValidateArgs{Once: true}}, []string{"validation"}},
		"BootTimeout": {
			ncn.Spec{Op: ncn.OpReboot, BootTimeout: lifecycle.Duration(time.Hour)},
			[]string{"boot timeout"},
		},
	}
	inEveryCase := []string{"Op", "Hosts"}
	confirmedAgain := []string{"Role", "ExpectedDisks", "ExpectedLosses"}

	for field := range reflect.TypeFor[ncn.Spec]().Fields() {
		if slices.Contains(inEveryCase, field.Name) || slices.Contains(confirmedAgain, field.Name) {
			continue
		}
		t.Run(field.Name, func(t *testing.T) {
			tt := tests[field.Name]
			require.False(t, reflect.ValueOf(tt.spec).FieldByIndex(field.Index).IsZero(), "add a case for the field")
			tt.spec.Hosts = []string{"ncn-w001"}

			_, omitted, _ := specflags.FormatSpec(tt.spec)

			require.Equal(t, tt.wantOmitted, omitted)
			if omitted == nil {
				want, err := json.Marshal(tt.spec)
				require.NoError(t, err)
				require.JSONEq(t, string(want), specSubmittedBy(t, advice.Arguments(tt.spec)))
			}
		})
	}
}

// specSubmittedBy returns, as JSON and without its role, the spec that a command passes to the
// library.
func specSubmittedBy(t *testing.T, args []string) (text string) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		o.site.Platform.CheckSpec = func(spec ncn.Spec) error {
			spec.Role = ""
			data, err := json.Marshal(spec)
			require.NoError(o.t, err)
			text = string(data)
			return lifecycle.Invalid.Errorf("the test has seen the spec")
		}

		_, stdout, stderr := o.run(append(args, "--dry-run")...)

		require.Contains(o.t, stdout+stderr, "the test has seen the spec")
	})
	return text
}

package crus

import (
	"bytes"
	"encoding/json"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// Spec is a session as the CRUS API has it.
type Spec struct {
	FailedLabel         string `json:"failed_label"`          // group that receives the nodes that fail; empty at first
	StartingLabel       string `json:"starting_label"`        // group of the nodes to upgrade
	UpgradeStepSize     int    `json:"upgrade_step_size"`     // how many nodes are upgraded at a time, at most
	UpgradeTemplateID   string `json:"upgrade_template_id"`   // name of the boot template
	UpgradingLabel      string `json:"upgrading_label"`       // group of the nodes that are being upgraded; empty at first
	WorkloadManagerType string `json:"workload_manager_type"` // "slurm"
}

// FieldErrors says what is wrong with a [Spec], by the JSON names of its fields. Its error is a [lifecycle.Invalid].
type FieldErrors map[string][]string

// Error returns one line, in the order of the names.
func (e FieldErrors) Error() string {
	var parts []string
	for _, field := range slices.Sorted(maps.Keys(e)) {
		parts = append(parts, field+": "+strings.Join(e[field], "; "))
	}
	return strings.Join(parts, ", ")
}

func (e FieldErrors) add(field, problem string) { e[field] = append(e[field], problem) }

// err returns nil when nothing is wrong.
func (e FieldErrors) err() error {
	if len(e) == 0 {
		return nil
	}
	return &lifecycle.Error{Kind: lifecycle.Invalid, Err: e}
}

// ParseSpec reads the body of a request for a session. Text that is no JSON object is [lifecycle.Invalid]. So are fields that are
// missing, unknown, or of another type: then [FieldErrors] names them.
func ParseSpec(text []byte) (Spec, error) {
	const op = "crus.ParseSpec"
	var fields map[string]json.RawMessage
	if err := json.Unmarshal(text, &fields); err != nil || fields == nil {
		return Spec{}, lifecycle.Errorf(lifecycle.Invalid, op, "", "the body is no JSON object: send a session's six fields")
	}
	var s Spec
	wrong := FieldErrors{}
	for name, field := range map[string]any{
		"failed_label": &s.FailedLabel, "starting_label": &s.StartingLabel, "upgrade_step_size": &s.UpgradeStepSize,
		"upgrade_template_id": &s.UpgradeTemplateID, "upgrading_label": &s.UpgradingLabel, "workload_manager_type": &s.WorkloadManagerType,
	} {
		value, ok := fields[name]
		delete(fields, name)
		switch {
		case !ok:
			wrong.add(name, "the field is required")
		case bytes.Equal(value, []byte("null")), json.Unmarshal(value, field) != nil:
			wrong.add(name, "the value has the wrong type")
		}
	}
	for name := range fields {
		wrong.add(name, "the field is unknown")
	}
	if len(wrong) == 0 {
		s.check(wrong)
	}
	return s, lifecycle.Wrap(wrong.err(), op, "")
}

// groupLabel matches the labels of groups in HSM.
var groupLabel = regexp.MustCompile(`^[a-z0-9_.-]{1,120}$`)

func (s Spec) check(wrong FieldErrors) {
	labels := map[string]string{}
	for _, l := range []struct{ field, label string }{
		{"starting_label", s.StartingLabel}, {"upgrading_label", s.UpgradingLabel}, {"failed_label", s.FailedLabel},
	} {
		if !groupLabel.MatchString(l.label) {
			wrong.add(l.field, "want the label of a group: 1 to 120 of a-z 0-9 _ . -")
		} else if other := labels[l.label]; other != "" {
			wrong.add(l.field, "want another group than "+other)
		}
		labels[l.label] = l.field
	}
	if s.UpgradeStepSize < 1 {
		wrong.add("upgrade_step_size", "want at least 1")
	}
	if s.UpgradeTemplateID == "" {
		wrong.add("upgrade_template_id", "want the name of a boot template")
	}
	if s.WorkloadManagerType != "slurm" {
		wrong.add("workload_manager_type", "want slurm")
	}
}

package restapi

import (
	"bytes"
	"encoding/json"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
)

// CrusSession is the request for an upgrade of compute nodes.
type CrusSession struct{ crus.Spec }

// UnmarshalJSON decodes a session. Its error lists the fields that are unknown or have the wrong
// type, and a workload manager other than Slurm. The job service validates the other values later.
func (s *CrusSession) UnmarshalJSON(text []byte) error {
	var fields map[string]json.RawMessage
	isObject := json.Unmarshal(text, &fields) == nil && fields != nil
	if !isObject {
		return lifecycle.Invalid.Errorf("the body is not a JSON object: send a session's six fields")
	}

	wrong := crus.FieldErrors{}
	targets := map[string]any{
		"starting_label":        &s.StartingLabel,
		"upgrading_label":       &s.UpgradingLabel,
		"failed_label":          &s.FailedLabel,
		"upgrade_step_size":     &s.UpgradeStepSize,
		"upgrade_template_id":   &s.UpgradeTemplateID,
		"workload_manager_type": &s.WorkloadManagerType,
		"nodes":                 &s.Nodes,
		"partition":             &s.Partition,
		"order":                 &s.Order,
		"max_draining":          &s.MaxDraining,
		"max_failed":            &s.MaxFailed,
		"reboot_current":        &s.RebootCurrent,
		"expected_nodes":        &s.ExpectedNodes,
	}
	for name, field := range targets {
		value, ok := fields[name]
		if !ok {
			continue
		}
		delete(fields, name)
		isNull := bytes.Equal(value, []byte("null"))
		if isNull || json.Unmarshal(value, field) != nil {
			wrong[name] = []string{"the value has the wrong type"}
		}
	}

	for name := range fields {
		wrong[name] = []string{"the field is unknown"}
	}
	if s.WorkloadManagerType != "slurm" {
		wrong["workload_manager_type"] = []string{"must be slurm"}
	}

	if len(wrong) > 0 {
		return lifecycle.Invalid.Errorf("%w", wrong)
	}
	return nil
}

// CrusStatus is a session as the CRUS API shows it.
type CrusStatus struct {
	APIVersion string `json:"api_version"`
	Completed  bool   `json:"completed"`
	Kind       string `json:"kind"`
	crus.Spec
	Messages  []string `json:"messages"`
	State     string   `json:"state"`
	UpgradeID string   `json:"upgrade_id"`
}

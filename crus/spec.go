package crus

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// Spec is the request for a session: the six fields of the CRUS API, and optional further ones.
// Select the nodes by exactly one of StartingLabel, Nodes and Partition. StartingLabel needs the
// two other labels, and the other selections take none.
type Spec struct {
	FailedLabel         string `json:"failed_label"`          // group that receives the nodes that fail; empty at first
	StartingLabel       string `json:"starting_label"`        // group of the nodes to upgrade
	UpgradeStepSize     int    `json:"upgrade_step_size"`     // how many nodes boot at a time, at most
	UpgradeTemplateID   string `json:"upgrade_template_id"`   // name of the boot template or image
	UpgradingLabel      string `json:"upgrading_label"`       // group of the nodes that boot; empty at first
	WorkloadManagerType string `json:"workload_manager_type"` // "slurm"

	Nodes     string `json:"nodes,omitempty"`     // a host list: "cn[001-128],gpu1"
	Partition string `json:"partition,omitempty"` // a partition of the workload manager
	Order     Order  `json:"order,omitempty"`     // Default: InSteps
	// MaxDraining limits the drained nodes that wait for their jobs in the order AsFree. Default:
	// no limit, but nodes are drained only as fast as they could boot.
	MaxDraining int `json:"max_draining,omitempty"`
	// MaxFailed is the number of failed nodes at which the session halts. Default: UpgradeStepSize.
	// By default, the order AsFree also halts if the first node cannot be rebooted, or the first
	// two fail.
	MaxFailed int `json:"max_failed,omitempty"`
	// RebootCurrent also reboots the nodes that run the image already. A Spec with only the six
	// fields of the CRUS API always does, because a template can change under its name.
	RebootCurrent bool `json:"reboot_current,omitempty"`
	// ExpectedNodes are the Nodes of a confirmed [Selection]. A session that would
	// boot another node is refused as [lifecycle.Conflict]. nil allows all, an empty list none.
	// A session that is continued also boots the nodes that the preview has shown as deferred.
	ExpectedNodes []string `json:"expected_nodes,omitzero"`
}

// Order is the order in which a session takes its nodes.
type Order string

// The orders.
const (
	// InSteps drains UpgradeStepSize nodes, reboots them together when all are idle, and then
	// begins the next step. One long job keeps the other nodes of its step idle.
	InSteps Order = "steps"
	// AsFree first upgrades one node, for which at most three busy nodes drain. Then it drains the
	// nodes that run jobs, and reboots each when its jobs have ended. Idle nodes stay in service
	// until they can boot. If twice UpgradeStepSize nodes are drained and empty, a further node
	// whose jobs end returns to service until there is room.
	AsFree Order = "as-free"
)

// JobKind returns "crus", the kind of a session in a job.Service.
func (Spec) JobKind() string { return "crus" }

func (s Spec) maxFailed() int { return cmp.Or(s.MaxFailed, s.UpgradeStepSize) }

// isOriginalRequest reports whether the spec has only the six fields of the CRUS API.
func (s Spec) isOriginalRequest() bool { return s.usesGroups() && s.Order == "" && s.MaxFailed == 0 }

// FieldErrors lists the problems of a [Spec] by the JSON names of its fields. It is returned inside
// a [lifecycle.Invalid] error.
type FieldErrors map[string][]string

// ErrorType implements [lifecycle.DurableError].
func (FieldErrors) ErrorType() string { return "crus.FieldErrors" }

// Error returns one line, in the order of the names.
func (e FieldErrors) Error() string {
	var parts []string
	for _, field := range slices.Sorted(maps.Keys(e)) {
		parts = append(parts, field+": "+strings.Join(e[field], "; "))
	}
	return strings.Join(parts, ", ")
}

func (e FieldErrors) addProblem(field, problem string) { e[field] = append(e[field], problem) }

// errOrNil returns nil when nothing is wrong.
func (e FieldErrors) errOrNil() error {
	if len(e) == 0 {
		return nil
	}
	return &lifecycle.Error{Kind: lifecycle.Invalid, Err: e}
}

// groupLabel matches the labels of groups in HSM.
var groupLabel = regexp.MustCompile(`^[a-z0-9_:.-]{1,120}$`)

type labelField struct{ field, label string }

func (s Spec) groupLabels() []labelField {
	return []labelField{
		{"starting_label", s.StartingLabel}, {"upgrading_label", s.UpgradingLabel}, {"failed_label", s.FailedLabel},
	}
}

func (s Spec) usesGroups() bool { return s.Nodes == "" && s.Partition == "" }

func (s Spec) validateFields(wrong FieldErrors) {
	fields := map[string]string{} // by label
	for _, l := range s.groupLabels() {
		switch {
		case !s.usesGroups():
			if l.label != "" {
				wrong.addProblem(l.field, "want no group together with nodes or partition")
			}
		case !groupLabel.MatchString(l.label):
			wrong.addProblem(l.field, "want the label of a group: 1 to 120 of a-z 0-9 _ : . -")
		case fields[l.label] != "":
			wrong.addProblem(l.field, "want another group than "+fields[l.label])
		}
		fields[l.label] = l.field
	}
	for _, rule := range []struct {
		isBroken       bool
		field, problem string
	}{
		{s.Nodes != "" && s.Partition != "", "partition", "want nodes or partition, not both"},
		{s.UpgradeStepSize < 1, "upgrade_step_size", "want at least 1"},
		{s.UpgradeTemplateID == "" && s.usesGroups(), "upgrade_template_id", "want the name of a boot template"},
		{s.WorkloadManagerType != "slurm", "workload_manager_type", "want slurm"},
		{s.Order != "" && s.Order != InSteps && s.Order != AsFree, "order", "want steps or as-free"},
		{s.MaxDraining < 0, "max_draining", "want at least 1"},
		{s.MaxDraining > 0 && s.Order != AsFree, "max_draining", "want the order as-free: a step drains all its nodes"},
		{s.MaxFailed < 0, "max_failed", "want at least 1"},
	} {
		if rule.isBroken {
			wrong.addProblem(rule.field, rule.problem)
		}
	}
}

package crus

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// Spec is the request for a session: the six fields of the CRUS API, plus optional extensions.
// Select nodes with exactly one of StartingLabel, Nodes and Partition. StartingLabel requires the
// other two labels; Nodes and Partition do not allow them.
type Spec struct {
	FailedLabel         string `json:"failed_label"`          // group for failed nodes; must start empty
	StartingLabel       string `json:"starting_label"`        // group of nodes to upgrade
	UpgradeStepSize     int    `json:"upgrade_step_size"`     // maximum number of nodes booting at once
	UpgradeTemplateID   string `json:"upgrade_template_id"`   // name of the boot template or image
	UpgradingLabel      string `json:"upgrading_label"`       // group for booting nodes; must start empty
	WorkloadManagerType string `json:"workload_manager_type"` // optional label; Session.WLM does the work

	Nodes     string `json:"nodes,omitempty"`     // a host list: "cn[001-128],gpu1"
	Partition string `json:"partition,omitempty"` // a workload manager partition
	Order     Order  `json:"order,omitempty"`     // Default: OrderSteps
	// MaxDraining limits how many drained nodes may be waiting for their jobs in the OrderAsFree
	// order. Default: no limit, but nodes are drained only as fast as they can boot.
	MaxDraining int `json:"max_draining,omitempty"`
	// MaxFailed is the number of failed nodes at which the session halts. Default: UpgradeStepSize.
	// If it is not set, the OrderAsFree order also halts when the first node cannot be rebooted or
	// the first two nodes fail.
	MaxFailed int `json:"max_failed,omitempty"`
	// RebootCurrent also reboots nodes that already run the image. It is implied if the Spec
	// selects its nodes with StartingLabel and sets neither Order nor MaxFailed, as a CRUS API
	// request does, because a template can change while keeping its name.
	RebootCurrent bool `json:"reboot_current,omitempty"`
	// ExpectedNodes are the Nodes of a confirmed [Selection]. A session that would boot any other
	// node is rejected as [lifecycle.Conflict]. nil allows all nodes, and an empty list allows
	// none. A continued session also boots the nodes that the preview listed as deferred.
	ExpectedNodes []string `json:"expected_nodes,omitzero"`
}

// Order determines how a session works through its nodes.
type Order string

// The orders.
const (
	// OrderSteps drains UpgradeStepSize nodes, reboots them together once all are idle, and then
	// starts the next step. A single long job keeps the other nodes in its step idle.
	OrderSteps Order = "steps"
	// OrderAsFree first upgrades a single node, draining at most three busy nodes to get one. It
	// then drains the nodes that are running jobs and reboots each as soon as its jobs have ended.
	// Idle nodes stay in service until they can boot. Once twice UpgradeStepSize nodes are drained
	// and idle, any other node whose jobs end returns to service until there is room.
	OrderAsFree Order = "as-free"
)

// JobKind returns "crus", the job kind of a session in a job.Service.
func (Spec) JobKind() string { return "crus" }

func (s Spec) maxFailed() int { return cmp.Or(s.MaxFailed, s.UpgradeStepSize) }

// isOriginalRequest reports whether the spec looks like a CRUS API request: it uses groups and sets
// neither Order nor MaxFailed. Other extensions, such as ExpectedNodes, do not count.
func (s Spec) isOriginalRequest() bool { return s.usesGroups() && s.Order == "" && s.MaxFailed == 0 }

// FieldErrors lists the problems with a [Spec], keyed by JSON field name. It is wrapped in a
// [lifecycle.Invalid] error.
type FieldErrors map[string][]string

// ErrorType implements [lifecycle.DurableError].
func (FieldErrors) ErrorType() string { return "crus.FieldErrors" }

// Error returns all problems on one line, sorted by field name.
func (e FieldErrors) Error() string {
	var parts []string
	for _, field := range slices.Sorted(maps.Keys(e)) {
		parts = append(parts, field+": "+strings.Join(e[field], "; "))
	}
	return strings.Join(parts, ", ")
}

func (e FieldErrors) addProblem(field, problem string) { e[field] = append(e[field], problem) }

// errOrNil returns e as an Invalid error, or nil if e is empty.
func (e FieldErrors) errOrNil() error {
	if len(e) == 0 {
		return nil
	}
	return &lifecycle.Error{Kind: lifecycle.Invalid, Err: e}
}

// groupLabel matches valid HSM group labels.
var groupLabel = regexp.MustCompile(`^[a-z0-9_:.-]{1,120}$`)

type labelField struct{ field, label string }

func (s Spec) groupLabels() []labelField {
	return []labelField{
		{"starting_label", s.StartingLabel}, {"upgrading_label", s.UpgradingLabel}, {"failed_label", s.FailedLabel},
	}
}

func (s Spec) usesGroups() bool { return s.Nodes == "" && s.Partition == "" }

func (s Spec) validateFields(problems FieldErrors) {
	fields := map[string]string{} // by label
	for _, l := range s.groupLabels() {
		switch {
		case !s.usesGroups():
			if l.label != "" {
				problems.addProblem(l.field, "must be empty if nodes or partition is set")
			}
		case !groupLabel.MatchString(l.label):
			problems.addProblem(l.field, "must be a group label of 1 to 120 characters from a-z 0-9 _ : . -")
		case fields[l.label] != "":
			problems.addProblem(l.field, "must differ from "+fields[l.label])
		}
		fields[l.label] = l.field
	}

	rules := []struct {
		isBroken       bool
		field, problem string
	}{
		{s.Nodes != "" && s.Partition != "", "partition", "must be empty if nodes is set"},
		{s.UpgradeStepSize < 1, "upgrade_step_size", "must be at least 1"},
		{s.UpgradeTemplateID == "" && s.usesGroups(), "upgrade_template_id", "must name a boot template"},
		{s.Order != "" && s.Order != OrderSteps && s.Order != OrderAsFree, "order", "must be steps or as-free"},
		{s.MaxDraining < 0, "max_draining", "must not be negative"},
		{s.MaxDraining > 0 && s.Order != OrderAsFree, "max_draining",
			"requires the as-free order: a step drains all its nodes"},
		{s.MaxFailed < 0, "max_failed", "must not be negative"},
	}
	for _, rule := range rules {
		if rule.isBroken {
			problems.addProblem(rule.field, rule.problem)
		}
	}
}

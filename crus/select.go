package crus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/guard"
)

// Selection has the nodes of a session, sorted by their condition. The journal stores the Selection
// beside the [Spec].
type Selection struct {
	// Nodes are the nodes to upgrade. Those that are out of service or unhealthy come last.
	Nodes []string `json:"nodes"`
	// Exceptions are the nodes that are left alone, and those of Nodes that take no jobs now or
	// are unhealthy.
	Exceptions []Exception `json:"exceptions,omitempty"`
	// Warnings name settings that may disturb the upgrade.
	Warnings []string `json:"warnings,omitempty"`

	// MaxUnavailable is the most nodes that the session keeps from starting jobs at one time, and
	// MaxEmpty the most of those that have no job. Failed nodes come on top.
	MaxUnavailable int `json:"maxUnavailable,omitempty"`
	MaxEmpty       int `json:"maxEmpty,omitempty"`
}

// Exception is a node that a session does not treat like a healthy one.
type Exception struct {
	Node      string    `json:"node"`
	Condition Condition `json:"condition"`
	IsLeft    bool      `json:"isLeft,omitempty"` // the node is skipped or deferred
	Detail    string    `json:"detail,omitempty"` // WLM state and reason; error of Health
}

// Condition is the group into which a session sorts a node.
type Condition string

// The conditions.
const (
	Dead         Condition = "dead"           // is unreachable; deferred
	Asleep       Condition = "asleep"         // off to save power; deferred unless [BootTraits].PowersOn
	Current      Condition = "current"        // runs the image already, and is healthy; left alone
	Unhealthy    Condition = "unhealthy"      // runs the image, but fails [Session.Health]; upgraded last
	OutOfService Condition = "out of service" // drained or down; upgraded last, and stays out
	FailedBefore Condition = "failed before"  // in an upgrade; upgraded last, even if dead, and resumed
)

// superseded marks a deferred node that a later session has rebooted. No selection has such a node.
const superseded Condition = "rebooted by a later upgrade"

// Summary says what the session does with the node, and why. Nodes of one group have the same
// Summary.
func (e Exception) Summary() string {
	switch {
	case e.Condition == Dead:
		return "deferred, dead"
	case e.Condition == Current:
		return "left alone, runs the image already"
	case e.Condition == Asleep && e.IsLeft:
		return "deferred, asleep"
	case e.Condition == Asleep:
		return "asleep; turned on by the upgrade"
	case e.Condition == Unhealthy:
		return "runs the image, but fails its health check; upgraded last"
	case e.Condition == FailedBefore:
		return "failed in an earlier upgrade; tried last"
	}
	return "upgraded last, and stays out of service"
}

// String returns Summary and Detail.
func (e Exception) String() string {
	if e.Detail == "" {
		return e.Summary()
	}
	return e.Summary() + " (" + e.Detail + ")"
}

// reasonAndRemedy returns the message for a deferred node.
func (e Exception) reasonAndRemedy() string {
	remedy := "repair and resume"
	switch e.Condition {
	case Asleep:
		remedy = "wake"
	case superseded:
		remedy = "skip"
	default:
	}
	return fmt.Sprintf("%s (%s): %s the node, and continue the upgrade", e.Condition, e.Detail, remedy)
}

// Hosts returns all nodes of the selection, beginning with those that are left alone.
func (s Selection) Hosts() (nodes []string) {
	for _, e := range s.Exceptions {
		if e.IsLeft {
			nodes = append(nodes, e.Node)
		}
	}
	return append(nodes, s.Nodes...)
}

// resolve checks the session against the site, and sorts its nodes.
func (s Session) resolve(ctx context.Context) (Selection, error) {
	states, err := s.validateAndReadNodes(ctx)
	if err != nil {
		return Selection{}, err
	}
	warnings, err := s.checkWLM(ctx)
	if err != nil {
		return Selection{}, err
	}
	responses, unread := s.askNodes(ctx, states)
	if unread != nil {
		warnings = append(warnings, unread.Error())
	}
	selection := Selection{Warnings: warnings}
	var last []string
	for i, state := range states {
		e := s.classify(state, responses[i])
		if e.Condition != "" {
			selection.Exceptions = append(selection.Exceptions, e)
		}
		switch {
		case e.IsLeft:
		case state.isOut(), e.Condition == Unhealthy:
			last = append(last, state.Name)
		default:
			selection.Nodes = append(selection.Nodes, state.Name)
		}
	}
	selection.Nodes = append(selection.Nodes, last...)
	if len(selection.Nodes) == 0 && !selection.hasCurrentNode() {
		return Selection{}, selection.nothingToUpgradeError()
	}
	selection.MaxUnavailable, selection.MaxEmpty = s.peaks(len(selection.Nodes))
	return selection, cmp.Or(ctx.Err(), s.checkExpected(selection.Nodes))
}

// checkExpected refuses the nodes that a confirmed preview would not have booted.
func (s Spec) checkExpected(nodes []string) error {
	isExpected := map[string]bool{}
	for _, node := range s.ExpectedNodes {
		isExpected[node] = true
	}
	added := slices.DeleteFunc(slices.Clone(nodes), func(node string) bool { return isExpected[node] })
	if s.ExpectedNodes == nil || len(added) == 0 {
		return nil
	}
	return lifecycle.Conflict.Errorf("the session would now also boot %s: preview it again", abbreviateList(added))
}

func (s Selection) hasCurrentNode() bool {
	return slices.ContainsFunc(s.Exceptions, func(e Exception) bool { return e.Condition == Current })
}

// nothingToUpgradeError refuses a selection that has only dead and sleeping nodes.
func (s Selection) nothingToUpgradeError() error {
	nodes := map[Condition][]string{}
	for _, e := range s.Exceptions {
		nodes[e.Condition] = append(nodes[e.Condition], e.Node+" ("+e.Detail+")")
	}
	var remedies []string
	if dead := nodes[Dead]; len(dead) > 0 {
		remedies = append(remedies, "repair "+abbreviateList(dead))
	}
	if asleep := nodes[Asleep]; len(asleep) > 0 {
		remedies = append(remedies, "wake "+abbreviateList(asleep))
	}
	return lifecycle.Precondition.Errorf("no node can be upgraded, because all selected nodes are dead or asleep: %s",
		strings.Join(remedies, ", or "))
}

// classify returns the condition of a node, which is empty for an ordinary node. The response is
// that of askNode, or empty.
func (s Session) classify(state Node, response nodeResponse) Exception {
	e := Exception{Node: state.Name}
	if state.isOut() || state.Asleep {
		e.Detail = state.describeWithJobs(false)
	}
	if response.fault != nil {
		e.Detail = strings.TrimPrefix(e.Detail+"; "+response.fault.Error(), "; ")
	}
	isDead := state.Down && !state.Responding && !state.Rebooting
	switch {
	case isDead && !state.hasFailureMark():
		e.Condition, e.IsLeft = Dead, true
	case state.Asleep && !s.Boot.Traits().PowersOn:
		e.Condition, e.IsLeft = Asleep, true
	case state.hasFailureMark():
		e.Condition = FailedBefore
	case response.condition == Current:
		e.Condition, e.IsLeft = Current, true
	case state.isOut():
		e.Condition = OutOfService
	case response.condition == Unhealthy:
		e.Condition = Unhealthy
	case state.Asleep:
		e.Condition = Asleep
	}
	return e
}

// The limits for asking the selected nodes for their image and health.
const (
	maxAskedNodes = 8
	imageTimeout  = 30 * time.Second
	healthTimeout = 5 * time.Minute
	askAttempts   = 3
	askPause      = 2 * time.Second
)

// nodeResponse is the result of askNode.
type nodeResponse struct {
	condition Condition
	fault     error // of Session.Health
}

// askNodes calls askNode for the nodes that may be left alone, and returns "" for all others. The
// error tells of the nodes whose image is unknown.
func (s Session) askNodes(ctx context.Context, states []Node) ([]nodeResponse, error) {
	responses, errs := make([]nodeResponse, len(states)), make([]error, len(states))
	if s.Image == nil || s.RebootCurrent || s.isOriginalRequest() {
		return responses, nil
	}
	var readers sync.WaitGroup
	for first := range maxAskedNodes {
		readers.Go(func() {
			for i := first; i < len(states) && ctx.Err() == nil; i += maxAskedNodes {
				// the other session may not have checked its node yet
				if states[i].Responding && !states[i].IsDrainedBySession() && !states[i].hasFailureMark() {
					responses[i], errs[i] = s.askNode(ctx, states[i].Name)
				}
			}
		})
	}
	readers.Wait()
	errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
	if len(errs) > 0 {
		return responses, fmt.Errorf("%d nodes are upgraded because their image is unknown, such as %w",
			len(errs), errs[0])
	}
	return responses, nil
}

// askNode returns Current or Unhealthy for a node that runs the session's image, and otherwise "".
// The image alone proves no upgrade: the node may have failed its check after that boot.
func (s Session) askNode(ctx context.Context, node string) (nodeResponse, error) {
	var image string
	err := askWithRetries(ctx, "Image", imageTimeout, func(ctx context.Context) (err error) {
		image, err = s.Image(ctx, node)
		return err
	})
	switch {
	case err != nil:
		return nodeResponse{}, fmt.Errorf("%s: %w", node, err)
	case image != s.UpgradeTemplateID:
		return nodeResponse{}, nil
	case s.Health == nil:
		return nodeResponse{condition: Current}, nil
	}
	check := func(ctx context.Context) error { return s.Health(ctx, node) }
	if fault := askWithRetries(ctx, "Health", healthTimeout, check); fault != nil {
		return nodeResponse{Unhealthy, fault}, nil //nolint:nilerr // the fault is the response
	}
	return nodeResponse{condition: Current}, nil
}

// askWithRetries returns the last error of ask. One lost connection is no reason for a reboot.
func askWithRetries(ctx context.Context, name string, timeout time.Duration, ask func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for attempt := 1; ; attempt++ {
		err := guard.Call(name, func() error { return ask(ctx) })
		if err == nil || attempt == askAttempts || clock.Sleep(ctx, askPause) != nil {
			return err
		}
	}
}

// validateAndReadNodes checks the Spec against the site, and returns the states of its nodes.
func (s Session) validateAndReadNodes(ctx context.Context) ([]Node, error) {
	wrong := FieldErrors{}
	s.validateFields(wrong)
	if s.Image != nil && s.UpgradeTemplateID == "" {
		wrong.addProblem("upgrade_template_id", "want the name of the image that the nodes must run")
	}
	if len(wrong) > 0 {
		return nil, wrong.errOrNil()
	}
	if name := s.missingTransportName(); name != "" {
		return nil, lifecycle.Invalid.Errorf("the session has no %s: set it", name)
	}
	field, nodes, err := s.selectNodes(ctx, wrong)
	if err != nil {
		return nil, err
	}
	states, err := s.WLM.NodeStates(ctx, nodes)
	if err != nil {
		return nil, err
	}
	var unknown []string
	for _, n := range states {
		if n.State == "" {
			unknown = append(unknown, n.Name)
		}
	}
	if len(unknown) > 0 {
		wrong.addProblem(field, fmt.Sprintf("the workload manager does not know %s: leave them out",
			abbreviateList(unknown)))
	}
	if s.Image == nil && s.UpgradeTemplateID != "" && s.Boot.Traits().IgnoresTemplate {
		wrong.addProblem("upgrade_template_id", "nothing would select or check the image: "+
			"use $IMAGE in the reboot script, or add a check of the running image")
	}
	switch err := s.checkTemplateCanBoot(ctx, nodes); lifecycle.KindOf(err) {
	case "":
	case lifecycle.NotFound:
		wrong.addProblem("upgrade_template_id",
			fmt.Sprintf("there is no boot template %q: create it", s.UpgradeTemplateID))
	case lifecycle.Invalid:
		wrong.addProblem("upgrade_template_id", err.Error())
	default:
		return nil, err
	}
	return states, wrong.errOrNil()
}

// checkTemplateCanBoot checks that the template can boot each node at its turn. BOS resolves a
// template's groups again for each request (session_setup.py), and the upgrading group has the node
// by then.
func (s Session) checkTemplateCanBoot(ctx context.Context, nodes []string) error {
	err := s.Boot.CheckCanBoot(ctx, s.UpgradeTemplateID, nodes)
	uncovered, ok := errors.AsType[*UncoveredError](err)
	if ok && s.usesGroups() && slices.Contains(uncovered.Groups, s.UpgradingLabel) {
		return nil
	}
	return err
}

// selectNodes returns the nodes of the Spec, and the field that selects them.
func (s Session) selectNodes(ctx context.Context, wrong FieldErrors) (field string, nodes []string, err error) {
	switch {
	case s.Nodes != "":
		if nodes, err = lifecycle.ExpandHosts(s.Nodes); err != nil {
			wrong.addProblem("nodes", err.Error())
		}
		return "nodes", nodes, nil
	case s.Partition != "":
		if nodes, err = s.WLM.PartitionNodes(ctx, s.Partition); errors.Is(err, lifecycle.NotFound) {
			wrong.addProblem("partition", err.Error())
			err = nil
		}
		return "partition", nodes, err
	}
	for _, g := range s.groupLabels() {
		members, err := s.Groups.Members(ctx, g.label)
		isStarting := g.label == s.StartingLabel
		switch {
		case errors.Is(err, lifecycle.NotFound):
			wrong.addProblem(g.field, fmt.Sprintf("there is no group %s: create it", g.label))
		case err != nil:
			return "", nil, err
		case isStarting && len(members) == 0:
			wrong.addProblem(g.field, fmt.Sprintf("the group %s has no nodes: add those to upgrade", g.label))
		case !isStarting && len(members) > 0:
			wrong.addProblem(g.field, fmt.Sprintf("the group %s has %d nodes: empty it", g.label, len(members)))
		case isStarting:
			nodes = members
		}
	}
	return "starting_label", nodes, nil
}

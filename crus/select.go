package crus

import (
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

// Selection lists the nodes of a session, grouped by condition. It is stored in the journal along
// with the [Spec].
type Selection struct {
	// Nodes are the nodes to upgrade. Those that are out of service or unhealthy come last.
	Nodes []string `json:"nodes"`
	// Exceptions are the nodes that are skipped or deferred, and the members of Nodes that
	// currently accept no jobs or are unhealthy.
	Exceptions []Exception `json:"exceptions,omitempty"`
	// Warnings describe settings that may interfere with the upgrade.
	Warnings []string `json:"warnings,omitempty"`

	// MaxUnavailable is the maximum number of nodes that the session keeps from starting jobs at
	// once, and MaxEmpty is the maximum number of those that are idle. Neither includes failed
	// nodes.
	MaxUnavailable int `json:"maxUnavailable,omitempty"`
	MaxEmpty       int `json:"maxEmpty,omitempty"`
}

// Exception describes a node that a session treats differently from an ordinary, healthy one.
type Exception struct {
	Node      string    `json:"node"`
	Condition Condition `json:"condition"`
	Excluded  bool      `json:"excluded,omitempty"` // the node is skipped or deferred
	Detail    string    `json:"detail,omitempty"`   // the WLM state and reason, and any Health error
}

// Condition is the reason why a node is an [Exception].
type Condition string

// The conditions.
const (
	Dead         Condition = "dead"           // unreachable; deferred
	Asleep       Condition = "asleep"         // off to save power; deferred unless [BootTraits].PowersOn
	Current      Condition = "current"        // already runs the image and is healthy; skipped
	Unhealthy    Condition = "unhealthy"      // runs the image, but fails [Session.Health]; upgraded last
	OutOfService Condition = "out of service" // drained or down; upgraded last and not resumed
	FailedBefore Condition = "failed before"  // failed an upgrade; upgraded last, even if dead, and resumed
)

// superseded marks a deferred node that a later session has rebooted. It never appears in a
// Selection.
const superseded Condition = "rebooted by a later upgrade"

// Summary describes what the session does with the node, and why. It omits node-specific details,
// so it can be used to group nodes.
func (e Exception) Summary() string {
	switch {
	case e.Condition == Dead:
		return "deferred, dead"
	case e.Condition == Current:
		return "skipped, already runs the image"
	case e.Condition == Asleep && e.Excluded:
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

// Hosts returns all selected nodes, starting with those that are skipped or deferred.
func (s Selection) Hosts() (nodes []string) {
	for _, e := range s.Exceptions {
		if e.Excluded {
			nodes = append(nodes, e.Node)
		}
	}
	return append(nodes, s.Nodes...)
}

// resolve validates the session against the site and classifies its nodes.
func (s Session) resolve(ctx context.Context) (Selection, error) {
	states, err := s.validateAndReadNodes(ctx)
	if err != nil {
		return Selection{}, err
	}
	warnings, err := s.checkWLM(ctx)
	if err != nil {
		return Selection{}, err
	}
	probed, probeErr := s.probeNodes(ctx, states)
	if probeErr != nil {
		warnings = append(warnings, probeErr.Error())
	}

	selection := Selection{Warnings: warnings}
	var last []string
	for i, state := range states {
		e := s.classify(state, probed[i])
		if e.Condition != "" {
			selection.Exceptions = append(selection.Exceptions, e)
		}
		switch {
		case e.Excluded:
		case state.isOutOfService() || e.Condition == Unhealthy:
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

	if err := ctx.Err(); err != nil {
		return selection, err
	}
	return selection, s.checkExpected(selection.Nodes)
}

// checkExpected returns a Conflict error if the session would boot nodes that the confirmed preview
// did not list.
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

// nothingToUpgradeError returns the error for a selection in which every node is dead or asleep.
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

// classify returns the node's Exception, whose Condition is empty for an ordinary node. response
// comes from probeNode and is zero if the node was not probed.
func (s Session) classify(state Node, response probeResult) Exception {
	e := Exception{Node: state.Name}
	if state.isOutOfService() || state.Asleep {
		e.Detail = state.describeWithJobs(false)
	}
	if response.fault != nil {
		e.Detail = strings.TrimPrefix(e.Detail+"; "+response.fault.Error(), "; ")
	}

	isDead := state.Down && !state.Responding && !state.Rebooting
	switch {
	case isDead && !state.hasFailureMark():
		e.Condition, e.Excluded = Dead, true
	case state.Asleep && !s.Boot.Traits().PowersOn:
		e.Condition, e.Excluded = Asleep, true
	case state.hasFailureMark():
		e.Condition = FailedBefore
	case response.condition == Current:
		e.Condition, e.Excluded = Current, true
	case state.isOutOfService():
		e.Condition = OutOfService
	case response.condition == Unhealthy:
		e.Condition = Unhealthy
	case state.Asleep:
		e.Condition = Asleep
	}
	return e
}

// Limits for probing the image and health of the selected nodes.
const (
	maxConcurrentProbes = 8
	imageTimeout        = 30 * time.Second
	healthTimeout       = 5 * time.Minute
	probeAttempts       = 3
	probeRetryDelay     = 2 * time.Second
)

// probeResult is the result of probeNode.
type probeResult struct {
	condition Condition
	fault     error // the error from Session.Health
}

// probeNodes probes the nodes that could be skipped and returns a zero result for all others. The
// error reports the nodes whose image could not be read.
func (s Session) probeNodes(ctx context.Context, states []Node) ([]probeResult, error) {
	probed, errs := make([]probeResult, len(states)), make([]error, len(states))
	if s.Image == nil || s.RebootCurrent || s.isOriginalRequest() {
		return probed, nil
	}

	var readers sync.WaitGroup
	for first := range maxConcurrentProbes {
		readers.Go(func() {
			for i := first; i < len(states) && ctx.Err() == nil; i += maxConcurrentProbes {
				// Do not probe a node that another session has drained, because that session may
				// not have verified it yet.
				if states[i].Responding && !states[i].IsDrainedBySession() && !states[i].hasFailureMark() {
					probed[i], errs[i] = s.probeNode(ctx, states[i].Name)
				}
			}
		})
	}
	readers.Wait()

	errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
	if len(errs) > 0 {
		return probed, fmt.Errorf("%d nodes are upgraded because their image is unknown, such as %w",
			len(errs), errs[0])
	}
	return probed, nil
}

// probeNode returns the condition Current or Unhealthy for a node that runs the session's image,
// and no condition otherwise. The image alone does not show that the node was upgraded, because the
// node may have failed its health check after that boot.
func (s Session) probeNode(ctx context.Context, node string) (probeResult, error) {
	var image string
	err := probeWithRetries(ctx, "Image", imageTimeout, func(ctx context.Context) (err error) {
		image, err = s.Image(ctx, node)
		return err
	})
	switch {
	case err != nil:
		return probeResult{}, fmt.Errorf("%s: %w", node, err)
	case image != s.UpgradeTemplateID:
		return probeResult{}, nil
	case s.Health == nil:
		return probeResult{condition: Current}, nil
	}

	check := func(ctx context.Context) error { return s.Health(ctx, node) }
	if fault := probeWithRetries(ctx, "Health", healthTimeout, check); fault != nil {
		return probeResult{Unhealthy, fault}, nil //nolint:nilerr // the fault is part of the result
	}
	return probeResult{condition: Current}, nil
}

// probeWithRetries calls probe until it succeeds or runs out of attempts or time, and returns the
// last error. It retries so that a single dropped connection does not cause a reboot.
func probeWithRetries(
	ctx context.Context, name string, timeout time.Duration, probe func(context.Context) error,
) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for attempt := 1; ; attempt++ {
		err := guard.CallContext(ctx, name, func() error { return probe(ctx) })
		isLast := attempt == probeAttempts || guard.Exited(ctx) != nil
		if err == nil || isLast || clock.Sleep(ctx, probeRetryDelay) != nil {
			return err
		}
	}
}

// validateAndReadNodes validates the Spec against the site and returns the states of its nodes.
func (s Session) validateAndReadNodes(ctx context.Context) ([]Node, error) {
	if err := clock.CheckNotNegative("Session", s); err != nil {
		return nil, err
	}

	problems := FieldErrors{}
	s.validateFields(problems)
	if s.Image != nil && s.UpgradeTemplateID == "" {
		problems.addProblem("upgrade_template_id", "must name the image that the nodes should run")
	}
	if len(problems) > 0 {
		return nil, problems.errOrNil()
	}
	if name := s.missingTransportName(); name != "" {
		return nil, lifecycle.Invalid.Errorf("the session has no %s: set it", name)
	}

	field, nodes, err := s.selectNodes(ctx, problems)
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
		problems.addProblem(field, fmt.Sprintf("the workload manager does not know %s: remove them from the selection",
			abbreviateList(unknown)))
	}

	if s.Image == nil && s.UpgradeTemplateID != "" && s.Boot.Traits().IgnoresTemplate {
		problems.addProblem("upgrade_template_id", "nothing would select or check the image: "+
			"use $IMAGE in the reboot script, or add a check of the running image")
	}
	switch err := s.checkTemplateCanBoot(ctx, nodes); lifecycle.KindOf(err) {
	case "":
	case lifecycle.NotFound:
		problems.addProblem("upgrade_template_id",
			fmt.Sprintf("there is no boot template %q: create it", s.UpgradeTemplateID))
	case lifecycle.Invalid:
		problems.addProblem("upgrade_template_id", err.Error())
	default:
		return nil, err
	}
	return states, problems.errOrNil()
}

// checkTemplateCanBoot checks that the template will be able to boot each node when its turn comes.
// Naming the upgrading group is enough, because BOS resolves a template's groups again for every
// request (session_setup.py), and by then the node has joined that group.
func (s Session) checkTemplateCanBoot(ctx context.Context, nodes []string) error {
	err := s.Boot.CheckCanBoot(ctx, s.UpgradeTemplateID, nodes)
	uncovered, ok := errors.AsType[*UncoveredError](err)
	if ok && s.usesGroups() && slices.Contains(uncovered.Groups, s.UpgradingLabel) {
		return nil
	}
	return err
}

// selectNodes returns the Spec's nodes and the name of the field that selects them.
func (s Session) selectNodes(ctx context.Context, problems FieldErrors) (field string, nodes []string, err error) {
	switch {
	case s.Nodes != "":
		if nodes, err = lifecycle.ExpandHosts(s.Nodes); err != nil {
			problems.addProblem("nodes", err.Error())
		}
		return "nodes", nodes, nil
	case s.Partition != "":
		if nodes, err = s.WLM.PartitionNodes(ctx, s.Partition); errors.Is(err, lifecycle.NotFound) {
			problems.addProblem("partition", err.Error())
			err = nil
		}
		return "partition", nodes, err
	}

	for _, g := range s.groupLabels() {
		members, err := s.Groups.Members(ctx, g.label)
		isStarting := g.label == s.StartingLabel
		switch {
		case errors.Is(err, lifecycle.NotFound):
			problems.addProblem(g.field, fmt.Sprintf("there is no group %s: create it", g.label))
		case err != nil:
			return "", nil, err
		case isStarting && len(members) == 0:
			problems.addProblem(g.field, fmt.Sprintf("the group %s has no nodes: add the nodes to upgrade", g.label))
		case !isStarting && len(members) > 0:
			problems.addProblem(g.field, fmt.Sprintf("the group %s has %d nodes: empty it", g.label, len(members)))
		case isStarting:
			nodes = members
		}
	}
	return "starting_label", nodes, nil
}

package crus

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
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
		case e.Excluded: // not upgraded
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
	return lifecycle.Conflict.Errorf("the session would now also boot %s: preview it again", printable.JoinNames(added))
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
		remedies = append(remedies, "repair "+printable.JoinNames(dead))
	}
	if asleep := nodes[Asleep]; len(asleep) > 0 {
		remedies = append(remedies, "wake "+printable.JoinNames(asleep))
	}
	return lifecycle.Precondition.Errorf("no node can be upgraded, because all selected nodes are dead or asleep: %s",
		strings.Join(remedies, ", or "))
}

// classify returns the node's Exception, whose Condition is empty for an ordinary node. probed
// comes from probeNode and is zero if the node was not probed.
func (s Session) classify(state Node, probed probeResult) Exception {
	e := Exception{Node: state.Name}
	if state.isOutOfService() || state.Asleep {
		e.Detail = state.describeWithJobs(false)
	}
	if probed.fault != nil {
		e.Detail = strings.TrimPrefix(e.Detail+"; "+probed.fault.Error(), "; ")
	}

	isDead := state.Down && !state.Responding && !state.Rebooting
	switch {
	case isDead && !state.hasFailureMark():
		e.Condition = Dead
		e.Excluded = true
	case state.Asleep && !s.Boot.Traits().PowersOn:
		e.Condition = Asleep
		e.Excluded = true
	case state.hasFailureMark():
		e.Condition = FailedBefore
	case probed.condition == Current:
		e.Condition = Current
		e.Excluded = true
	case state.isOutOfService():
		e.Condition = OutOfService
	case probed.condition == Unhealthy:
		e.Condition = Unhealthy
	case state.Asleep:
		e.Condition = Asleep
	}
	return e
}

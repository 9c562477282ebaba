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
	"github.com/ncnkit/lifecycle/internal/guard"
)

// Selection has the nodes of a session, sorted by their condition. The journal stores the Selection
// beside the [Spec].
type Selection struct {
	// Nodes are the nodes to upgrade. Those that are out of service come last.
	Nodes []string `json:"nodes"`
	// Exceptions are the nodes that are left alone, and those of Nodes that take no jobs now.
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
	IsLeft    bool      `json:"left,omitempty"`   // the node is not upgraded
	Detail    string    `json:"detail,omitempty"` // state and reason in the workload manager
}

// Condition is the group into which a session sorts a node.
type Condition string

// The conditions.
const (
	Dead         Condition = "dead"           // does not answer; left alone
	Asleep       Condition = "asleep"         // off to save power; left alone unless [BootTraits].PowersOn
	Current      Condition = "current"        // runs the image already; left alone
	OutOfService Condition = "out of service" // drained or down; upgraded last, and stays out
	FailedBefore Condition = "failed before"  // in an upgrade; upgraded last, even if dead, and resumed
)

// Summary says what the session does with the node, and why. Nodes of one group have the same
// Summary.
func (e Exception) Summary() string {
	switch {
	case e.Condition == Dead:
		return "not upgraded, dead"
	case e.Condition == Current:
		return "left alone, runs the image already"
	case e.Condition == Asleep && e.IsLeft:
		return "not upgraded, asleep; wake the node, and upgrade it later"
	case e.Condition == Asleep:
		return "asleep; turned on by the upgrade"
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

// Hosts returns all nodes of the selection, beginning with those that are left alone.
func (s Selection) Hosts() (nodes []string) {
	for _, e := range s.Exceptions {
		if e.IsLeft {
			nodes = append(nodes, e.Node)
		}
	}
	return append(nodes, s.Nodes...)
}

// Preview returns what a session would do with its nodes now, and changes nothing. Preview refuses
// a session as [Kind] describes.
func Preview(ctx context.Context, s Session) (Selection, error) {
	selection, err := s.resolve(ctx)
	return selection, lifecycle.Wrap(err, "")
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
	images, unread := s.readImages(ctx, states)
	if unread != nil {
		warnings = append(warnings, unread.Error())
	}
	selection := Selection{Warnings: warnings}
	var last []string
	for i, state := range states {
		e := s.classify(state, images[i])
		if e.Condition != "" {
			selection.Exceptions = append(selection.Exceptions, e)
		}
		switch {
		case e.IsLeft:
		case state.isOut():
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
	return selection, ctx.Err()
}

func (s Selection) hasCurrentNode() bool {
	return slices.ContainsFunc(s.Exceptions, func(e Exception) bool { return e.Condition == Current })
}

// nothingToUpgradeError refuses a selection that has only dead and sleeping nodes.
func (s Selection) nothingToUpgradeError() error {
	nodes := map[Condition][]string{}
	for _, e := range s.Exceptions {
		nodes[e.Condition] = append(nodes[e.Condition], e.Node)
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

// classify returns the condition of a node, which is empty for an ordinary node. An empty image is
// unknown.
func (s Session) classify(state Node, image string) Exception {
	e := Exception{Node: state.Name}
	if state.isOut() {
		e.Detail = state.State + ": " + cmp.Or(state.Reason, "no reason")
	}
	isDead := state.Down && !state.Responding && !state.Rebooting
	switch {
	case isDead && !state.hasFailureMark():
		e.Condition, e.IsLeft = Dead, true
	case state.Asleep && !s.Boot.Traits().PowersOn:
		e.Condition, e.IsLeft = Asleep, true
	case state.hasFailureMark():
		e.Condition = FailedBefore
	case image != "" && image == s.UpgradeTemplateID:
		e.Condition, e.IsLeft = Current, true
	case state.isOut():
		e.Condition = OutOfService
	case state.Asleep:
		e.Condition = Asleep
	}
	return e
}

// The limits for asking the selected nodes for their images.
const (
	maxImageCalls = 8
	imageTimeout  = 30 * time.Second
)

// readImages returns the images of the nodes that may be left alone, and "" for all others. The
// error tells of the nodes that did not say.
func (s Session) readImages(ctx context.Context, states []Node) ([]string, error) {
	images, errs := make([]string, len(states)), make([]error, len(states))
	if s.Image == nil || s.RebootCurrent || s.isOriginalRequest() {
		return images, nil
	}
	var readers sync.WaitGroup
	for first := range maxImageCalls {
		readers.Go(func() {
			for i := first; i < len(states) && ctx.Err() == nil; i += maxImageCalls {
				// the other session may not have checked its node yet
				if states[i].Responding && !states[i].IsDrainedBySession() {
					images[i], errs[i] = s.readImage(ctx, states[i].Name)
				}
			}
		})
	}
	readers.Wait()
	errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
	if len(errs) > 0 {
		return images, fmt.Errorf("%d nodes are upgraded because their image is unknown, such as %w",
			len(errs), errs[0])
	}
	return images, nil
}

func (s Session) readImage(ctx context.Context, node string) (image string, err error) {
	ctx, cancel := context.WithTimeout(ctx, imageTimeout)
	defer cancel()
	err = guard.Call("Image", func() (err error) {
		image, err = s.Image(ctx, node)
		return err
	})
	if err != nil {
		return "", fmt.Errorf("%s: %w", node, err)
	}
	return image, nil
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
	switch err := s.Boot.CheckCanBoot(ctx, s.UpgradeTemplateID, nodes); lifecycle.KindOf(err) {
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

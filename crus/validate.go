package crus

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/printable"
)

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
			printable.JoinNames(unknown)))
	}

	if err := s.validateTemplate(ctx, nodes, problems); err != nil {
		return nil, err
	}
	return states, problems.errOrNil()
}

// validateTemplate adds the template's problems. It returns an error only if it cannot check.
func (s Session) validateTemplate(ctx context.Context, nodes []string, problems FieldErrors) error {
	if s.Image == nil && s.UpgradeTemplateID != "" && s.Boot.Traits().IgnoresTemplate {
		problems.addProblem("upgrade_template_id", "nothing would select or check the image: "+
			"use $IMAGE in the reboot script, or add a check of the running image")
	}

	err := s.checkTemplateCanBoot(ctx, nodes)
	switch lifecycle.KindOf(err) {
	case "": // no error
	case lifecycle.NotFound:
		problems.addProblem("upgrade_template_id",
			fmt.Sprintf("there is no boot template %q: create it", s.UpgradeTemplateID))
	case lifecycle.Invalid:
		problems.addProblem("upgrade_template_id", err.Error())
	default:
		return err
	}
	return nil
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
			problems.addProblem(g.field, fmt.Sprintf("the group %s has nodes: empty it", g.label))
		case isStarting:
			nodes = members
		}
	}
	return "starting_label", nodes, nil
}

package ncn

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/platform"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// postUpgradeSteps stands for all nodes that boot one kind of image: the storage nodes, or the
// masters and workers. Its methods return the steps of a post-upgrade, which runs on one of these
// nodes.
type postUpgradeSteps struct {
	machine machine.Machine
	site    *Site
}

func (p *planner) newPostUpgradeSteps() postUpgradeSteps {
	return postUpgradeSteps{p.facts.newMachine(p.site), p.site}
}

func (c postUpgradeSteps) checkSameImageStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "image-check", Effect: lifecycle.Read, Summary: "check that all nodes of the class run the same image",
		Help: "Upgrade the other nodes, then continue the job.",
		Do:   c.checkNodesRunSameImage,
	}
}

func (c postUpgradeSteps) checkNodesRunSameImage(ctx context.Context) error {
	nodes, err := c.site.Inventory.Nodes(ctx)
	if err != nil {
		return err
	}
	images := nodesByImage{}
	for _, n := range nodes {
		if !isSameImageClass(n.Role, c.machine.Node.Role) {
			continue
		}
		image, err := boot.RunningImage(ctx, c.machine.Peer(n))
		if err == nil && image == "" {
			err = lifecycle.Precondition.Errorf(
				"the image of %s is unknown, because it booted from its disk; drain it, power it off, and reboot it",
				n.Name)
		}
		if err != nil {
			return err
		}
		key := roleImage{n.Role, image}
		images[key] = append(images[key], n.Name)
	}
	if ok, err := images.shareBaseImage(ctx, c.site); ok || err != nil {
		return err
	}
	var all []string
	for key, names := range images {
		all = append(all, fmt.Sprintf("%s on %s", key.path, strings.Join(names, ", ")))
	}
	slices.Sort(all)
	return lifecycle.Precondition.Errorf(
		"the nodes run different images: %s; upgrade the others first", strings.Join(all, "; "))
}

// nodesByImage has the nodes of a class, by role and image.
type nodesByImage map[roleImage][]string

type roleImage struct {
	role lifecycle.Role
	path string
}

// shareBaseImage reports whether each role has one image, and all are made from the same base
// image.
func (c nodesByImage) shareBaseImage(ctx context.Context, site *Site) (bool, error) {
	roles, paths, bases := map[lifecycle.Role]bool{}, map[string]bool{}, map[string]bool{}
	for key := range c {
		roles[key.role], paths[key.path] = true, true
	}
	if len(paths) == 1 || len(roles) != len(c) || site.IMS == nil {
		return len(paths) == 1, nil
	}
	for _, path := range slices.Sorted(maps.Keys(paths)) {
		base, err := platform.BaseImage(ctx, site.IMS.ImageName, path)
		if err != nil {
			return false, err
		}
		bases[base] = true
	}
	return len(bases) == 1, nil
}

// scriptStep runs the first of the scripts that the node has.
func (c postUpgradeSteps) scriptStep(id, summary, help string, paths ...string) lifecycle.Step {
	const scriptTimeout = 2 * time.Hour // applying the networking manifests is slow
	return lifecycle.Step{
		ID: id, Effect: lifecycle.Idempotent, Timeout: step.CapacityTimeout + scriptTimeout,
		Summary: summary, Help: help,
		Do: func(ctx context.Context) error {
			return c.runScriptUnderNodeLock(ctx, "ncn.csm-script", machine.PrefixWithCount(paths)...)
		},
	}
}

func (c postUpgradeSteps) deployCephMonitoringStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "monitoring", Effect: lifecycle.Idempotent, Timeout: step.CapacityTimeout + step.SettleTimeout,
		Summary: "deploy node-exporter and alertmanager",
		Help:    "Run ceph orch ls.",
		Do: func(ctx context.Context) error {
			return c.runScriptUnderNodeLock(ctx, "ncn.ceph-monitoring")
		},
	}
}

// runScriptUnderNodeLock runs a script while holding the node's lock, so that no other run can take
// the node down. The target of a run that [Upgrade] starts is the post-upgrade, so the run itself
// does not lock the node.
func (c postUpgradeSteps) runScriptUnderNodeLock(ctx context.Context, name string, args ...string) error {
	node := c.machine.Node.Name
	e, _ := lifecycle.ExecutionFrom(ctx)
	if e.Target == node || isNil(c.site.Journal) {
		return c.machine.RunScript(ctx, name, args...)
	}
	var lease lifecycle.Lease
	err := lifecycle.Wait(ctx, "the other run on "+node, c.machine.PollInterval(), step.CapacityTimeout,
		func(ctx context.Context) (bool, string, error) {
			var err error
			lease, err = c.site.Journal.Acquire(ctx, node, e.Run+"-on-"+node, lifecycle.DefaultOwner())
			if errors.As(err, new(*lifecycle.LockedError)) {
				return false, err.Error(), lifecycle.SafePoint(ctx)
			}
			return err == nil, "", err
		})
	if err != nil {
		return err
	}
	// A failed Release must not fail the step. The lock then ends with this process.
	defer func() { _ = c.site.Journal.Release(context.WithoutCancel(ctx), lease) }()
	return c.machine.RunScript(ctx, name, args...)
}

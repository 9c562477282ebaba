package services

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// Projections records whether a worker projected content before its rebuild. Projections is a plain
// value, and is stored as JSON.
type Projections struct {
	Node         string `json:"node"`
	WasProjector bool   `json:"had"`
}

// ReadProjections reads whether a node projects content. WasProjector is false when the site has no
// such service (NotFound), or when the node's projector has no pod. Errors: Invalid (nil cps, bad
// name), and the other errors of cps.
func ReadProjections(ctx context.Context, cps Projection, node string) (Projections, error) {
	const op = "services.ReadProjections"
	if err := checkCPSArgs(op, cps, node); err != nil {
		return Projections{}, err
	}
	p, err := readProjections(ctx, cps, node)
	return p, lifecycle.Wrap(err, op, node)
}

func readProjections(ctx context.Context, cps Projection, node string) (Projections, error) {
	list, err := listProjectors(ctx, cps, node)
	if err != nil && !errors.Is(err, lifecycle.NotFound) {
		return Projections{}, err
	}
	return Projections{Node: node, WasProjector: len(list) > 0}, nil
}

// CheckProjected reports whether all projectors on a node are running again, and why not. A node
// that had no projector passes. Errors: Invalid (nil cps, bad name), and the errors of cps,
// including NotFound.
func CheckProjected(ctx context.Context, cps Projection, p Projections) (ok bool, why string, err error) {
	const op = "services.CheckProjected"
	if !p.WasProjector {
		return true, "", nil
	}
	if err := checkCPSArgs(op, cps, p.Node); err != nil {
		return false, "", err
	}
	ok, why, err = checkProjectorsRunning(ctx, cps, p)
	return ok, why, lifecycle.Wrap(err, op, p.Node)
}

func checkProjectorsRunning(ctx context.Context, cps Projection, p Projections) (ok bool, why string, err error) {
	list, err := listProjectors(ctx, cps, p.Node)
	if err != nil {
		return false, "", err
	}
	ok, why = areProjectorsRunning(list, p.Node)
	return ok, why, nil
}

func areProjectorsRunning(list []Projector, node string) (ok bool, why string) {
	if len(list) == 0 {
		return false, "there is no projector on " + node + " yet"
	}
	var bad []string
	for _, r := range list {
		if !strings.EqualFold(r.State, "running") {
			bad = append(bad, fmt.Sprintf("projector %s is %q", r.Pod, r.State))
		}
	}
	return len(bad) == 0, joinReasons(bad)
}

// RestoreProjector restores the projector of a node, and waits until the projector runs. If a
// projector still exists, RestoreProjector only waits. If the node had no projector before, it does
// nothing. The deadline is 15 minutes, or [WithTimeout]. Errors: Invalid (nil cps, bad name),
// Timeout (names the projectors that are not running), and the errors of cps.
func RestoreProjector(ctx context.Context, cps Projection, p Projections, opts ...Option) error {
	const op = "services.RestoreProjector"
	if !p.WasProjector {
		return nil
	}
	if err := checkCPSArgs(op, cps, p.Node); err != nil {
		return err
	}
	return lifecycle.Wrap(restoreProjector(ctx, cps, p, newOptions(opts)), op, p.Node)
}

func restoreProjector(ctx context.Context, cps Projection, p Projections, o options) error {
	asked := false
	return waitUntil(ctx, o, "the projector on "+p.Node, "see cray cps deployment list --nodes "+p.Node,
		func(ctx context.Context) (bool, string, error) {
			list, err := listProjectors(ctx, cps, p.Node)
			if err == nil && len(list) == 0 && !asked {
				err = cps.Project(ctx, p.Node)
				asked = err == nil || errors.Is(err, lifecycle.Unknown) // an Unknown request may have succeeded
				if asked {
					list, err = listProjectors(ctx, cps, p.Node)
				}
			}
			switch {
			case errors.Is(err, lifecycle.NotFound):
				return false, "the service does not know " + p.Node + " yet", nil // as may happen right after a boot
			case err != nil:
				return false, "", err // waitUntil retries after a temporary error
			}
			ok, why := areProjectorsRunning(list, p.Node)
			return ok, why, nil
		})
}

// listProjectors returns the projectors on a node that have a pod. "NA" stands for none.
func listProjectors(ctx context.Context, cps Projection, node string) ([]Projector, error) {
	list, err := cps.Projectors(ctx, node)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(list), func(r Projector) bool {
		return r.Node != node || r.Pod == "" || r.Pod == "NA"
	}), nil
}

func checkCPSArgs(op string, cps Projection, node string) error {
	if cps == nil {
		return lifecycle.Errorf(lifecycle.Invalid, op, node, "the projection service is nil; give one")
	}
	return lifecycle.WrapOp(lifecycle.CheckName(node), op)
}

package csm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/ncn"
)

// Projection is the part of the content projection service (CPS) that a rebuild needs.
//
// Projection may gain methods before v1: see "Compatibility" in docs/limits.md.
type Projection interface {
	// Projectors returns the pods that project content on the given nodes, or on all nodes if none
	// are given. It returns NotFound if the site does not have the service.
	Projectors(ctx context.Context, nodes ...string) ([]Projector, error)
	// Project asks the service to start a projector on the node.
	Project(ctx context.Context, node string) error
}

// Projector is a pod that projects content.
type Projector struct {
	Node, Pod, State string
}

// workerNote records what must be restored on a rebuilt worker. It is stored in each backup as
// JSON.
type workerNote struct {
	Projects bool `json:"projects,omitempty"` // the worker had a CPS pod
}

func noteOf(t ncn.Task) (note workerNote) {
	_ = json.Unmarshal(t.Outline.Note, &note) // a missing note yields the zero value
	return note
}

// note implements [ncn.Platform].Note.
func (p *plugin) note(ctx context.Context, t ncn.Task) (json.RawMessage, error) {
	if p.CPS == nil || t.Node.Role != lifecycle.Worker {
		return t.Outline.Note, nil
	}
	pods, err := p.listProjectors(ctx, t.Node.Name)
	if err != nil && !errors.Is(err, lifecycle.NotFound) {
		return nil, err
	}
	note := noteOf(t)
	note.Projects = note.Projects || len(pods) > 0
	return json.Marshal(note)
}

// listProjectors returns the node's projectors that have a pod. CPS reports "NA" for no pod.
func (p *plugin) listProjectors(ctx context.Context, node string) ([]Projector, error) {
	list, err := p.CPS.Projectors(ctx, node)
	return slices.DeleteFunc(slices.Clone(list), func(projector Projector) bool {
		return projector.Node != node || projector.Pod == "" || projector.Pod == "NA"
	}), err
}

func areProjectorsRunning(list []Projector, node string) (ok bool, reason string) {
	if len(list) == 0 {
		return false, "there is no projector on " + node + " yet"
	}
	var problems []string
	for _, projector := range list {
		if !strings.EqualFold(projector.State, "running") {
			problems = append(problems, fmt.Sprintf("projector %s is %q", projector.Pod, projector.State))
		}
	}
	return len(problems) == 0, printable.JoinReasons(problems)
}

func (p *plugin) requestProjector(ctx context.Context, node string) error {
	if err := lifecycle.CheckLease(ctx); err != nil {
		return err
	}
	return p.CPS.Project(ctx, node)
}

// restoreProjection restores a worker's projector and waits until it is running.
func (p *plugin) restoreProjection(t ncn.Task) []lifecycle.Step {
	if !followsInstallation(t) || !noteOf(t).Projects {
		return nil
	}

	site := t.Host.Site()
	node := t.Node.Name
	hasRequested := false
	listOrRequest := func(ctx context.Context) ([]Projector, error) {
		list, err := p.listProjectors(ctx, node)
		if err != nil {
			return list, err
		}
		if len(list) > 0 || hasRequested {
			return list, nil
		}

		// A request with an unknown outcome may have succeeded, so it is not repeated.
		if err := p.requestProjector(ctx, node); err != nil && !errors.Is(err, lifecycle.Unknown) {
			return list, err
		}
		hasRequested = true
		return p.listProjectors(ctx, node)
	}

	w := wait{
		what:    "the projector on " + node,
		advice:  "see cray cps deployment list --nodes " + node,
		timeout: servicesTimeout(site),
	}
	return w.step(site,
		lifecycle.Step{
			Effect: lifecycle.Idempotent, Summary: "re-enable content projection on " + node,
			Help: "Check the CPS pods, then continue the job.",
		},
		func(ctx context.Context) (bool, string, error) {
			list, err := listOrRequest(ctx)
			if errors.Is(err, lifecycle.NotFound) { // as may happen right after a boot
				return false, "the service does not know " + node + " yet", nil
			}
			ok, reason := areProjectorsRunning(list, node)
			return ok, reason, err
		})
}

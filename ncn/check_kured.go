package ncn

import (
	"context"
	"encoding/json"
	"path"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// kuredIsAbsent refuses a disruption beside kured, which reboots nodes without regard to the other
// nodes. A node that is down is exempt, so that it can be repaired.
func kuredIsAbsent(ctx context.Context, t Task) error {
	if t.Broken {
		return nil
	}
	node, err := t.readKubeNode(ctx)
	if isReady, _ := node.Ready(); !isReady {
		return err
	}

	objects, err := t.site.Kube.Objects(ctx, kube.ObjectQuery{Group: "apps", Version: "v1", Resource: "daemonsets"})
	switch {
	case lifecycle.KindOf(err).Temporary():
		return err
	case err != nil:
		return Permanent(err)
	}
	for _, o := range objects {
		var set daemonSet
		if err := json.Unmarshal(o.JSON, &set); err != nil {
			return lifecycle.Unavailable.Errorf("the DaemonSet %s/%s is unreadable: %w", o.Namespace, o.Name, err)
		}
		if slices.ContainsFunc(set.Spec.Template.Spec.Containers, containerSpec.isKured) && !set.hasNoNodes() {
			return Permanent(lifecycle.Precondition.Errorf(
				"kured can reboot another node at the same time: remove the DaemonSet %s/%s", o.Namespace, o.Name))
		}
	}
	return nil
}

// daemonSet is a part of a DaemonSet of apps/v1.
type daemonSet struct {
	Metadata struct{ Generation int }
	Spec     struct {
		Template struct {
			Spec struct{ Containers []containerSpec }
		}
	}
	Status struct{ ObservedGeneration, DesiredNumberScheduled, NumberMisscheduled int }
}

// hasNoNodes requires a status that the controller has written for the present spec.
func (d daemonSet) hasNoNodes() bool {
	isObserved := d.Status.ObservedGeneration >= max(1, d.Metadata.Generation)
	return isObserved && d.Status.DesiredNumberScheduled == 0 && d.Status.NumberMisscheduled == 0
}

type containerSpec struct {
	Image   string
	Command []string
}

// isKured ignores names and labels, which a Helm release can override. Both kured-ds.yaml in
// kubereboot/kured and the chart in kubereboot/charts have the command /usr/bin/kured.
func (c containerSpec) isKured() bool {
	image, _, _ := strings.Cut(path.Base(c.Image), "@")
	image, _, _ = strings.Cut(image, ":")
	if image == "kured" {
		return true
	}
	return len(c.Command) > 0 && path.Base(c.Command[0]) == "kured"
}

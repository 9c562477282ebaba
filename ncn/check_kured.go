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

// kuredIsAbsent blocks a disruption while kured is installed, because kured could reboot another
// node at the same time. A node that is down is exempt, so that it can be repaired.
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

// daemonSet holds the fields that we need from an apps/v1 DaemonSet.
type daemonSet struct {
	Metadata struct{ Generation int }
	Spec     struct {
		Template struct {
			Spec struct{ Containers []containerSpec }
		}
	}
	Status struct{ ObservedGeneration, DesiredNumberScheduled, NumberMisscheduled int }
}

// hasNoNodes reports whether the DaemonSet runs on no node. It trusts only a status that the
// controller has written for the current spec.
func (d daemonSet) hasNoNodes() bool {
	isObserved := d.Status.ObservedGeneration >= max(1, d.Metadata.Generation)
	return isObserved && d.Status.DesiredNumberScheduled == 0 && d.Status.NumberMisscheduled == 0
}

type containerSpec struct {
	Image   string
	Command []string
}

// isKured matches on the image and the command, because a Helm release can override names and
// labels. Both kured-ds.yaml in kubereboot/kured and the chart in kubereboot/charts run
// /usr/bin/kured.
func (c containerSpec) isKured() bool {
	image, _, _ := strings.Cut(path.Base(c.Image), "@")
	image, _, _ = strings.Cut(image, ":")
	if image == "kured" {
		return true
	}
	return len(c.Command) > 0 && path.Base(c.Command[0]) == "kured"
}

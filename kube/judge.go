package kube

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Fate is what a drain does with a pod.
type Fate string

// The fates.
const (
	FateEvict  Fate = "evict"
	FateSkip   Fate = "skip"   // the pod stays
	FateWait   Fate = "wait"   // the pod is being deleted already
	FateDelete Fate = "delete" // delete if a disruption budget blocks the eviction, as the policy permits
	FateRefuse Fate = "refuse" // the drain does not begin
)

// judge returns the fate of a pod, and why. The order is that of kubectl's filters, with two exceptions: pods in a namespace that
// the policy skips, and pods that are being deleted already, are never refused.
func (p Policy) judge(pod Pod) (Fate, string) {
	rule := p.rule(pod.Namespace)
	switch {
	case ofDaemonSet(pod) && !pod.Finished():
		return FateSkip, "it belongs to a DaemonSet, whose pods run on cordoned nodes too"
	case pod.Mirror():
		return FateSkip, "it is a static pod, which only its kubelet can end"
	case rule.Action == Skip:
		return FateSkip, "the policy leaves namespace " + pod.Namespace + " alone"
	case !pod.Deleting.IsZero():
		return FateWait, "its deletion was asked for already"
	case pod.Finished():
		return FateEvict, "it has finished"
	}
	if why := p.refusal(pod); why != "" {
		return FateRefuse, why
	}
	return FateEvict, ""
}

// refusal returns why a running pod must not be evicted, and what to do next, or "".
func (p Policy) refusal(pod Pod) string {
	var why []string
	if len(pod.EmptyDirs) > 0 && !p.EmptyDir {
		why = append(why, fmt.Sprintf("the data of its emptyDir volumes (%s) would be lost: allow that with the policy's emptyDir", strings.Join(pod.EmptyDirs, ", ")))
	}
	if pod.ControlledBy() == nil && p.rule(pod.Namespace).Action != Delete {
		why = append(why, fmt.Sprintf("it has no controller that would make it again: delete it yourself, or give namespace %s the rule delete with a reason", pod.Namespace))
	}
	return strings.Join(why, "; and ")
}

// comesBack reports whether the pod would come back after every eviction: its controller started it after the cordon, which the
// pod tolerates. The server's times are whole seconds.
func comesBack(pod Pod, on Node) bool {
	if !on.Unschedulable || pod.ControlledBy() == nil {
		return false
	}
	return ofDaemonSet(pod) || pod.ToleratesCordon && !on.CordonedAt.IsZero() && !pod.Created.Before(on.CordonedAt)
}

// isStranded reports whether [SkipStrandedPods] applies to the pod. The zero Node is a deleted one.
func (o options) isStranded(pod Pod, on Node) bool {
	grace := pod.Grace
	if g := o.policy.grace(); g != nil {
		grace = *g
	}
	if !o.skipStranded || pod.Deleting.IsZero() || time.Since(pod.Deleting) <= grace {
		return false
	}
	return !slices.ContainsFunc(on.Conditions, func(c Condition) bool { return c.Type == "Ready" && c.Status != "Unknown" })
}

// ofDaemonSet reports whether a DaemonSet of group apps/v1 controls the pod, as kubectl does.
func ofDaemonSet(pod Pod) bool {
	o := pod.ControlledBy()
	return o != nil && o.Kind == "DaemonSet" && o.APIVersion == "apps/v1"
}

func ofStatefulSet(pod Pod) bool {
	o := pod.ControlledBy()
	return o != nil && o.Kind == "StatefulSet"
}

// controller returns the pod's controller, such as "ReplicaSet/x", or "".
func controller(pod Pod) string {
	if o := pod.ControlledBy(); o != nil {
		return o.Kind + "/" + o.Name
	}
	return ""
}

// refused returns the error that names every pod that must not be evicted.
func refused(pods []PodForecast) error {
	var text []string
	for _, f := range pods {
		text = append(text, fmt.Sprintf("%s: %s", named(f.Pod, f.Owner), f.Why))
	}
	return lifecycle.Errorf(lifecycle.Precondition, "", "", "not drained (nothing was changed), because of %d of its pods: %s", len(pods), strings.Join(text, "; "))
}

func named(pod PodRef, owner string) string {
	if owner == "" {
		return pod.String()
	}
	return pod.String() + " (" + owner + ")"
}

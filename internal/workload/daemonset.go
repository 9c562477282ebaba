package workload

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// UnverifiedTaint is ncn.UnverifiedTaint.
const UnverifiedTaint = "lifecycle.ncnkit.io/unverified"

// IsDisruptionTaint reports whether a controller or a run set the taint to reflect the node's
// state. Such a taint is removed when the disruption ends.
func IsDisruptionTaint(t kube.Taint) bool { return t.Key == UnverifiedTaint || t.IsTransient() }

// HasUnverifiedTaint reports whether the node has UnverifiedTaint.
func HasUnverifiedTaint(n kube.Node) bool {
	return slices.ContainsFunc(n.Taints, func(t kube.Taint) bool { return t.Key == UnverifiedTaint })
}

// checkAllDaemonSets returns an error if a DaemonSet pod on the node is missing or unstable, unless
// that DaemonSet has no healthy pod on any other node either.
func (c podCensus) checkAllDaemonSets(ctx context.Context) error {
	pods, err := c.listLivePods(ctx, kube.PodQuery{Node: c.node})
	if err != nil {
		return err
	}

	for _, pod := range pods {
		owner := ownerOf(pod)
		if reason := c.whyNotWorking(pod); owner.IsDaemonSet() && reason != "" {
			if err := c.checkWorksNowhere(ctx, owner, pod.Name+" "+reason); err != nil {
				return err
			}
		}
	}
	return c.checkNoDaemonSetIsMissing(ctx, pods)
}

// checkNoDaemonSetIsMissing checks the DaemonSets that select the node but own none of its pods.
func (c podCensus) checkNoDaemonSetIsMissing(ctx context.Context, pods []kube.Pod) error {
	call, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	sets, err := c.api.Objects(call, Workload{Kind: "DaemonSet"}.objectQuery())
	if err != nil {
		return err
	}

	for _, set := range sets {
		w := Workload{Namespace: set.Namespace, Kind: "DaemonSet", Name: set.Name, UID: set.UID}
		if !set.Deleting.IsZero() || slices.ContainsFunc(pods, w.owns) {
			continue
		}
		isSelected, err := c.isSelectedBy(ctx, set)
		if err != nil {
			return err
		}
		if !isSelected {
			continue
		}
		if err := c.checkWorksNowhere(ctx, w, "has no pod on this one"); err != nil {
			return err
		}
	}
	return nil
}

// checkWorksNowhere blames the node for the fault if the workload is healthy on another node.
func (c podCensus) checkWorksNowhere(ctx context.Context, w Workload, fault string) error {
	pods, err := c.listLivePods(ctx, kube.PodQuery{Namespace: w.Namespace})
	if err != nil {
		return err
	}
	worksElsewhere := func(p kube.Pod) bool { return w.owns(p) && p.Node != c.node && c.isWorking(p) }
	if slices.ContainsFunc(pods, worksElsewhere) {
		return lifecycle.Precondition.Errorf("%s is healthy on other nodes, but %s", w, fault)
	}
	return nil
}

func (c podCensus) readNode(ctx context.Context) (kube.Node, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return c.api.Node(ctx, c.node)
}

// isSelectedBy reports whether a DaemonSet should have a pod on the node after the disruption. The
// DaemonSet's status cannot be used for this, because its controller omits a node with
// UnverifiedTaint, and keeps doing so for a while after the taint is removed.
func (c podCensus) isSelectedBy(ctx context.Context, daemonSet kube.Object) (bool, error) {
	var body struct {
		Spec struct{ Template struct{ Spec placement } }
	}
	if err := json.Unmarshal(daemonSet.JSON, &body); err != nil {
		return false, lifecycle.Internal.Errorf("%w", err)
	}

	node, err := c.readNode(ctx)
	if errors.Is(err, lifecycle.NotFound) { // without the Node, assume that the pod is required
		return true, nil
	}
	if err != nil {
		return false, err
	}
	return body.Spec.Template.Spec.allows(node), nil
}

// placement is the part of a pod spec that decides which nodes a DaemonSet runs on (kubernetes,
// pkg/controller/daemon, NodeShouldRunDaemonPod). An unknown operator excludes no node.
type placement struct {
	NodeName     string
	NodeSelector map[string]string
	Tolerations  []toleration
	Affinity     struct {
		NodeAffinity struct {
			RequiredDuringSchedulingIgnoredDuringExecution struct{ NodeSelectorTerms []nodeTerm }
		}
	}
}

type toleration struct{ Key, Operator, Value, Effect string }

type nodeTerm struct{ MatchExpressions, MatchFields []kube.Requirement }

func (p placement) allows(n kube.Node) bool {
	selector := kube.Selector{MatchLabels: p.NodeSelector}
	terms := p.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution.NodeSelectorTerms
	hasAffinity := len(terms) == 0 || slices.ContainsFunc(terms, func(t nodeTerm) bool { return t.matches(n) })
	hasName := p.NodeName == "" || p.NodeName == n.Name
	return hasName && hasAffinity && selector.Matches(n.Labels) && !slices.ContainsFunc(n.Taints, p.isExcludedBy)
}

func (p placement) isExcludedBy(taint kube.Taint) bool {
	repelsPods := taint.Effect == "NoSchedule" || taint.Effect == "NoExecute"
	if IsDisruptionTaint(taint) || !repelsPods {
		return false
	}
	return !slices.ContainsFunc(p.Tolerations, func(t toleration) bool {
		needsValue := t.Operator == "" || t.Operator == "Equal"
		matchesKey := t.Key == "" || t.Key == taint.Key
		matchesEffect := t.Effect == "" || t.Effect == taint.Effect
		matchesValue := !needsValue || t.Value == taint.Value
		return matchesKey && matchesEffect && matchesValue
	})
}

func (t nodeTerm) matches(n kube.Node) bool {
	isEmpty := len(t.MatchExpressions)+len(t.MatchFields) == 0
	fields := map[string]string{"metadata.name": n.Name}
	return !isEmpty && meetsAll(n.Labels, t.MatchExpressions) && meetsAll(fields, t.MatchFields)
}

func meetsAll(labels map[string]string, all []kube.Requirement) bool {
	return !slices.ContainsFunc(all, func(r kube.Requirement) bool { return !meets(labels, r) })
}

func meets(labels map[string]string, r kube.Requirement) bool {
	switch r.Operator {
	case "In", "NotIn", "Exists", "DoesNotExist":
		selector := kube.Selector{MatchExpressions: []kube.Requirement{r}}
		return selector.Matches(labels)
	case "Gt", "Lt":
		have, err := strconv.ParseInt(labels[r.Key], 10, 64)
		if err != nil {
			return false
		}
		limit, err := strconv.ParseInt(strings.Join(r.Values, ","), 10, 64)
		if err != nil {
			return false
		}
		if r.Operator == "Gt" {
			return have > limit
		}
		return have < limit
	}
	return true
}

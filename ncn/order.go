package ncn

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/kube"
)

// This file selects, groups and orders the nodes of a cluster without cabinets.

const (
	zoneLabel         = "topology.kubernetes.io/zone"
	controlPlaneGroup = "control plane" // no label can have this value
)

// SelectHosts returns the names of the inventory's nodes whose labels in Kubernetes match a
// selector, such as "pool=gpu,tier!=test", in the order of the inventory.
//
// Errors: Invalid (the selector is empty or malformed), NotFound (no node matches), and those of
// Kubernetes and the inventory.
func (s *Site) SelectHosts(ctx context.Context, selector string) ([]string, error) {
	hosts, err := s.selectHosts(ctx, selector)
	return hosts, lifecycle.Wrap(err, "")
}

func (s *Site) selectHosts(ctx context.Context, selector string) (hosts []string, err error) {
	if err := s.requireTransports(viaInventory, viaKube); err != nil {
		return nil, err
	}
	if strings.TrimSpace(selector) == "" {
		return nil, lifecycle.Invalid.Errorf("the selector is empty, and never means all nodes; give a label")
	}
	matches, err := s.Kube.Objects(ctx, kube.ObjectQuery{Version: "v1", Resource: "nodes", Labels: selector})
	if err != nil {
		return nil, err
	}
	isMatch := map[string]bool{}
	for _, n := range matches {
		isMatch[n.Name] = true
	}
	nodes, err := s.Inventory.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	for _, n := range nodes {
		if isMatch[n.Name] {
			hosts = append(hosts, n.Name)
		}
	}
	if len(hosts) == 0 {
		return nil, lifecycle.NotFound.Errorf("no node matches %.200q; see kubectl get nodes --show-labels", selector)
	}
	return hosts, nil
}

// groupByZone gives each node without a cabinet its zone as the group, if the policy has a rule for
// groups.
func (b batch) groupByZone(ctx context.Context) error {
	p := b.spec.Policy
	usesGroups := p.Serial || p.MaxPerGroup > 0 || len(p.MaxByGroup)+len(p.After) > 0
	if !usesGroups || !slices.ContainsFunc(b.members, func(m batchMember) bool { return m.Group == "" }) {
		return nil
	}
	if err := b.site.requireTransports(viaKube); err != nil {
		return err
	}
	nodes, err := b.site.Kube.Nodes(ctx)
	if err != nil {
		return err
	}
	zones := map[string]string{}
	for _, n := range nodes {
		zones[n.Name] = n.Labels[zoneLabel]
	}
	for i, m := range b.members {
		if m.Group != "" {
			continue
		}
		if zones[m.Host] == "" {
			return lifecycle.Precondition.Errorf("the policy has limits by zone, and %s has no zone; "+
				"give the node the label %s", m.Host, zoneLabel)
		}
		b.members[i].Group = zones[m.Host]
	}
	return nil
}

// putsControlPlaneFirst reports whether a job has masters and workers that boot from disk. A
// kubelet must not be newer than an API server (Kubernetes, "Version Skew Policy").
func putsControlPlaneFirst(site *Site, op Op, nodes []lifecycle.Node) bool {
	has := func(role lifecycle.Role) bool {
		return slices.ContainsFunc(nodes, func(n lifecycle.Node) bool { return n.Role == role })
	}
	return op.isRebootOrMaintain() && isNil(site.Platform.Boot) && has(lifecycle.Master) && has(lifecycle.Worker)
}

// orderControlPlaneFirst makes the masters the first group. The node of this program stays last in
// a reboot, so that the other nodes need not wait for another driver.
func (b batch) orderControlPlaneFirst() {
	var masters, others []batchMember
	for _, m := range b.members {
		staysLast := b.spec.Op == OpReboot && b.checkNotLocal(m.Host) != nil
		if m.Role == lifecycle.Master && !staysLast {
			m.Group = controlPlaneGroup
			masters = append(masters, m)
		} else {
			others = append(others, m)
		}
	}
	copy(b.members, slices.Concat(masters, others))
}

// policyWithControlPlaneFirst lets the masters run one at a time, and the other groups wait for
// them.
func (b batch) policyWithControlPlaneFirst(p rollout.Policy) rollout.Policy {
	if !slices.ContainsFunc(b.members, func(m batchMember) bool { return m.Group == controlPlaneGroup }) {
		return p
	}
	widths, after := map[string]int{}, map[string][]string{}
	maps.Copy(widths, p.MaxByGroup)
	maps.Copy(after, p.After)
	widths[controlPlaneGroup] = 1
	for _, m := range b.nodes() {
		if m.Group != controlPlaneGroup {
			after[m.Group] = append(slices.Clip(p.After[m.Group]), controlPlaneGroup)
		}
	}
	p.MaxByGroup = widths
	p.After = after
	return p
}

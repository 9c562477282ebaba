package database

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/kube"
)

// MovePostgresLeaders switches every Patroni leader on the node over to a healthy replica, and
// waits until that replica is the leader. The replica must be on another node that is ready and not
// being drained. Nothing is done if the node is not ready, or for a cluster whose instances are all
// on the node.
//
// HPE's upgrade/scripts/k8s/failover-leader.sh runs patronictl in the pod. This function instead
// writes Patroni's failover key, as patronictl does when it cannot reach the leader, so it needs
// neither a program on a node nor a route through a service mesh. The leader checks the candidate
// before stepping down; if it refuses, the next replica is tried. If someone else's request is
// pending, the function waits for it instead of replacing it.
//
// The key is the Endpoints or ConfigMap <cluster>-failover. The caller needs RBAC permissions to
// get, create and delete those resources in the cluster's namespace.
//
// The default timeout is 15 minutes; see [WithTimeout]. The function returns Invalid for an
// invalid node name, Timeout with the clusters and their reasons, or an error from api.
func MovePostgresLeaders(ctx context.Context, api kube.API, node string, opts ...Option) error {
	if err := lifecycle.CheckName(node); err != nil {
		return err
	}

	s := switchover{api: api, node: node, requests: map[string]int{}}
	err := waitUntil(ctx, newOptions(opts), "the Postgres leaders to move",
		"run patronictl switchover in a pod of the cluster", s.requestAndCheckSwitchovers)
	return lifecycle.Wrap(err, node)
}

// switchover holds the state of one MovePostgresLeaders call.
type switchover struct {
	api      kube.API
	node     string
	requests map[string]int // number of requests sent, for each cluster whose leader was on the node
}

// requestAndCheckSwitchovers requests the missing switchovers and reports whether all are
// complete.
func (s switchover) requestAndCheckSwitchovers(ctx context.Context) (bool, string, error) {
	clusters, nodes, err := listPostgresAndNodes(ctx, s.api, s.node)
	if err != nil {
		return false, "", err
	}

	var pending []string
	for _, c := range clusters {
		var why string
		if c.needsSwitchover(nodes[s.node]) {
			if why, err = s.requestSwitchover(ctx, c, nodes); err != nil {
				return false, "", err
			}
		} else if _, wasRequested := s.requests[c.String()]; wasRequested {
			_, why = c.findLeader()
			why = cmp.Or(whyLeaderRecordStale(c.record, time.Now()), why)
		}
		if why != "" {
			pending = append(pending, c.String()+": "+why)
		}
	}
	return len(pending) == 0, printable.JoinReasons(pending), nil
}

// requestSwitchover requests a switchover unless one is pending and returns the reason to wait.
func (s switchover) requestSwitchover(ctx context.Context, c pgCluster, nodes map[string]kube.Node) (string, error) {
	sent := s.requests[c.String()]
	s.requests[c.String()] = sent // track the cluster even if no request is sent
	candidates := c.switchoverCandidates(nodes)
	if len(candidates) == 0 {
		return "no healthy replica runs on another node that is ready and not being drained", nil
	}

	written, err := c.writeFailoverKey(ctx, s.api, candidates[sent%len(candidates)].name)
	if written {
		s.requests[c.String()]++
	}
	if errors.Is(err, lifecycle.Conflict) || errors.Is(err, lifecycle.NotFound) || errors.Is(err, lifecycle.Unknown) {
		err = nil // the next poll shows the result
	}
	return "leader " + c.record[patroniLeader] + " has not handed over", err
}

// writeFailoverKey writes a switchover request unless the key already holds one (Patroni,
// dcs/kubernetes.py, manual_failover). The request names the current leader, so that a later leader
// discards it.
func (c pgCluster) writeFailoverKey(ctx context.Context, api kube.API, candidate string) (written bool, err error) {
	q := kube.ObjectQuery{Version: "v1", Resource: c.resource, Namespace: c.namespace, Name: c.name + "-failover"}
	existing, err := listOptionalObjects(ctx, api, q)
	if err != nil {
		return false, err
	}
	for _, key := range existing { // Patroni leaves an empty key behind
		if key.Annotations[patroniLeader] != "" || key.Annotations["member"] != "" {
			return false, nil
		}
		if err := api.DeleteObject(ctx, q, key.UID); err != nil {
			return false, err
		}
	}

	kind := "Endpoints"
	if c.resource == "configmaps" {
		kind = "ConfigMap"
	}
	manifest, err := json.Marshal(map[string]any{"apiVersion": "v1", "kind": kind, "metadata": map[string]any{
		"name":        q.Name,
		"labels":      c.labels, // Patroni sees only objects with its labels
		"annotations": map[string]string{patroniLeader: c.record[patroniLeader], "member": candidate},
	}})
	if err != nil {
		return false, err
	}
	err = api.CreateObject(ctx, q, manifest)
	return err == nil, err
}

func (c pgCluster) needsSwitchover(n kube.Node) bool {
	ready, _ := n.Ready()
	return ready && c.recordedLeader().node == n.Name &&
		c.countMembers(func(m pgMember) bool { return m.node == n.Name }) < c.instances
}

// switchoverCandidates returns the replicas that may take over from the leader.
func (c pgCluster) switchoverCandidates(nodes map[string]kube.Node) []pgMember {
	leader := c.recordedLeader()
	all := slices.DeleteFunc(slices.Clone(c.members), func(m pgMember) bool {
		ready, _ := nodes[m.node].Ready()
		isNodeEligible := m.node != leader.node && ready && kube.CordonedBy(nodes[m.node]) == ""
		alone := pgCluster{record: c.record, members: []pgMember{m}}
		return !isNodeEligible || !m.isRunning() || alone.describeLaggingReplicas(leader) != ""
	})

	uncordoned := slices.DeleteFunc(slices.Clone(all), func(m pgMember) bool { return nodes[m.node].Unschedulable })
	if len(uncordoned) > 0 {
		return uncordoned
	}
	// Fall back to cordoned nodes, because an administrator's cordon may last for weeks.
	return all
}

// listPostgresAndNodes returns the clusters that have a member on the node, and the nodes of all
// their members.
func listPostgresAndNodes(ctx context.Context, api kube.API, node string) ([]pgCluster, map[string]kube.Node, error) {
	clusters, err := listPostgresClusters(ctx, api, node)
	if err != nil {
		return nil, nil, err
	}
	if len(clusters) == 0 {
		return nil, nil, nil
	}

	nodes := map[string]kube.Node{}
	for _, c := range clusters {
		for _, m := range c.members {
			if _, known := nodes[m.node]; known || m.node == "" {
				continue
			}
			n, err := api.Node(ctx, m.node)
			if err != nil && !errors.Is(err, lifecycle.NotFound) {
				return nil, nil, err
			}
			nodes[m.node] = n
		}
	}
	return clusters, nodes, nil
}

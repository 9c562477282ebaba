package main

import (
	"context"
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

type nodesCmd struct {
	Hosts []string `arg:"" optional:"" name:"node" sep:"none" help:"Nodes, or ranges. Default: all."`
	Role  string   `type:"role" enum:"${roles}" default:"" placeholder:"ROLE" help:"${roleHelp}"`
}

// nodeView is a node's state and the open job that includes the node.
type nodeView struct {
	ncn.NodeState
	Job string `json:"job,omitempty"`
}

// Run lists the nodes. If a data source is unreachable, its column stays empty and a note names it.
func (c *nodesCmd) Run(ctx context.Context, a *app, s *site.Site, jobs *job.Service) error {
	hosts, err := lifecycle.ExpandHosts(c.Hosts...)
	if err != nil {
		return err
	}
	states, err := s.NCN.NodeStates(ctx, hosts...)
	if err != nil {
		return err
	}

	open, err := jobs.List(ctx, job.Filter{Open: true})
	if err != nil {
		a.stderr.printf("some jobs could not be read: %s", formatCause(err, ""))
	}
	jobOf := map[string]string{}
	for _, j := range open {
		for _, h := range j.Hosts {
			isFirstWaiting := h.State == job.HostWaiting && jobOf[h.Name] == ""
			if h.State == job.HostRunning || isFirstWaiting {
				jobOf[h.Name] = j.ID
			}
		}
	}

	views := []nodeView{}
	rows := [][]string{{"NODE", "ROLE", "XNAME", "POWER", "IMAGE", "KUBERNETES", "REACH", "SYSTEM", "JOB", "NOTE"}}
	for _, n := range states {
		if c.Role != "" && string(n.Role) != c.Role {
			continue
		}
		views = append(views, nodeView{n, jobOf[n.Node]})
		rows = append(rows, []string{
			n.Node, string(n.Role), n.XName, string(n.Power), n.RunningImage, summarizeKubernetes(n),
			string(n.Reachability), nameSystem(n), jobOf[n.Node], describeNodeProblems(n),
		})
	}

	locks, err := c.listLocks(ctx, s.NCN, states)
	if err != nil {
		a.stderr.printf("the locks could not be read: %s", formatCause(err, ""))
	}
	return a.printInOutputFormat(map[string]any{"cluster": s.File.Cluster, "nodes": views, "locks": locks}, func() {
		a.stdout.printTable(rows)
		a.printLocks(locks)
	})
}

// listLocks returns the maintenance locks of the selected nodes. If no nodes are named, this
// includes nodes that have left the inventory.
func (c *nodesCmd) listLocks(ctx context.Context, s *ncn.Site, states []ncn.NodeState) ([]ncn.MaintenanceLock, error) {
	selected := []ncn.MaintenanceLock{}
	if s.Kube == nil {
		return selected, nil
	}
	locks, err := s.MaintenanceLocks(ctx)
	if err != nil {
		return nil, err
	}
	for _, e := range locks {
		isNamed := slices.ContainsFunc(states, func(n ncn.NodeState) bool { return n.Node == e.Node })
		matchesName := len(c.Hosts) == 0 || isNamed
		matchesRole := c.Role == "" || c.Role == string(e.Role)
		if matchesName && matchesRole {
			selected = append(selected, e)
		}
	}
	return selected, nil
}

// describeNodeProblems returns what is unusual about a node. "show NODE" has the details.
func describeNodeProblems(n ncn.NodeState) string {
	var notes []string
	if n.NextImage != "" && n.NextImage != n.RunningImage {
		notes = append(notes, "boots "+n.NextImage+" next")
	}
	for _, p := range n.Problems {
		notes = append(notes, p.Description)
	}
	for _, source := range slices.Sorted(maps.Keys(n.Errors)) {
		notes = append(notes, "no response: "+source)
	}
	return joinNonEmpty("; ", notes...)
}

func (a *app) printNode(n ncn.NodeState) {
	a.stdout.printf("Node %s (%s)", n.Node, joinNonEmpty(", ", string(n.Role), n.XName))
	a.stdout.printField("State", describeReachAndSystem(n))
	a.stdout.printField("Power", string(n.Power))
	a.stdout.printField("Runs", n.RunningImage)
	a.stdout.printField("Boots next", n.NextImage)
	a.stdout.printField("Kubernetes", n.Kubernetes)
	a.stdout.printField("Cordoned by", n.CordonedBy)
	if n.Lock != nil {
		a.stdout.printField("Lock", describeLock(*n.Lock))
	}
	for _, p := range n.Problems {
		a.stdout.printField("Problem", p.Description)
	}
	for _, source := range slices.Sorted(maps.Keys(n.Errors)) {
		a.stdout.printf("No response: %s: %s", source, n.Errors[source])
	}
	a.stdout.printBlankLine()
}

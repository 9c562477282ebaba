package main

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
)

type nodesCmd struct {
	Hosts []string `arg:"" optional:"" name:"host" help:"Names of the nodes. Default: all."`
}

// nodeView is the state of a node.
type nodeView struct {
	nodePower
	Role  lifecycle.Role `json:"role"`
	XName string         `json:"xname"`
	State string         `json:"state,omitempty"` // in Kubernetes; none for storage nodes
	Held  string         `json:"held,omitempty"`  // by whom, and for what
}

// Run lists the nodes. If Kubernetes or a BMC does not answer, Run leaves out that state, and lists the nodes all the same.
func (c *nodesCmd) Run(ctx context.Context, a *app) error {
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	nodes, err := nodesOf(ctx, s, c.Hosts)
	if err != nil {
		return failed("list the nodes", err)
	}
	held, err := heldBy(ctx, s)
	if err != nil {
		return failed("list the nodes", err)
	}
	asking, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	out, err := s.NCN.Out(asking)
	if err != nil {
		a.say("Kubernetes cannot be asked: %s", clean(reason(err)))
	}
	state := map[string]string{}
	for _, o := range out {
		state[o.Host] = cmp.Or(o.Why, "out")
		if o.By != "" && held[o.Host] == "" {
			held[o.Host] = o.By
		}
	}
	all := []nodeView{}
	rows := [][]string{{"NODE", "ROLE", "XNAME", "POWER", "STATE", "HELD BY"}}
	for i, p := range askPower(ctx, s, nodes) {
		n := nodes[i]
		v := nodeView{nodePower: p, Role: n.Role, XName: n.XName, State: state[n.Name], Held: held[n.Name]}
		if v.State == "" && n.Role != lifecycle.Storage && err == nil {
			v.State = "ready"
		}
		all = append(all, v)
		power := cmp.Or(string(p.Power), "unknown")
		if n.BMC == "" {
			power = "-"
		}
		rows = append(rows, []string{n.Name, string(n.Role), cmp.Or(n.XName, "-"), power, cmp.Or(v.State, "-"), cmp.Or(v.Held, "-")})
	}
	if a.Output != "table" {
		return a.data(map[string]any{"cluster": s.File.Cluster, "nodes": all})
	}
	table(a.stdout, rows, a.states)
	return nil
}

// heldBy returns, for each node that an open run or rollout has, the user and the run.
func heldBy(ctx context.Context, s *site.Site) (map[string]string, error) {
	open, err := site.OpenRuns(ctx, s.Journal, nil)
	if err != nil {
		return nil, err
	}
	waiting, err := site.Waiting(ctx, s.Journal, open)
	held := map[string]string{}
	for host, status := range waiting {
		held[host] = cmp.Or(status.Actor, "somebody") + ", waits in " + status.Run
	}
	for _, status := range open {
		if status.ReadOnly {
			continue
		}
		held[status.Target] = cmp.Or(status.Actor, "somebody") + ", " + status.Kind + " " + status.Run
	}
	return held, err
}

// nodesOf returns the nodes with these names, or all nodes when names is empty. Only commands that change nothing use nodesOf.
func nodesOf(ctx context.Context, s *site.Site, names []string) ([]lifecycle.Node, error) {
	nodes, err := s.NCN.Inventory.Nodes(ctx)
	if err != nil || len(names) == 0 {
		return nodes, err
	}
	hosts, err := s.NCN.Hosts(ctx, names...)
	return slices.DeleteFunc(nodes, func(n lifecycle.Node) bool { return !slices.Contains(hosts, s.NCN.Host(n.Name)) }), err
}

// noBMC is the finding for a node without a BMC.
const noBMC = "no BMC is known: set nodes.NAME.bmc in the site file"

// askTimeout limits each request of a command that changes nothing.
const askTimeout = 30 * time.Second

// atOnce calls f for each element of the list, at most 32 at a time, and returns the results in the order of the list.
func atOnce[T, R any](list []T, f func(T) R) []R {
	answers := make([]R, len(list))
	slots := make(chan struct{}, 32)
	var wg sync.WaitGroup
	for i, one := range list {
		wg.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			answers[i] = f(one)
		})
	}
	wg.Wait()
	return answers
}

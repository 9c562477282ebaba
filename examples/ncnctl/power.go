package main

import (
	"context"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

type powerCmd struct {
	Status powerStatusCmd `cmd:"" help:"Show whether nodes are on."`
	On     powerOnCmd     `cmd:"" help:"Turn a node on, and check that it is on."`
	Off    powerOffCmd    `cmd:"" help:"Shut a drained node down, and check that it stays off."`
	Cycle  powerCycleCmd  `cmd:"" help:"Turn a drained node off and on, without waiting until it is up."`
}

type powerStatusCmd struct {
	Hosts []string `arg:"" optional:"" name:"host" help:"Names of the nodes. Default: all."`
}

// nodePower is the answer of a node's BMC.
type nodePower struct {
	Node  string      `json:"node"`
	Power power.State `json:"power,omitempty"`
	Error string      `json:"error,omitempty"`
}

// Run asks all BMCs at the same time, and prints their answers. Run returns an error if a BMC does not answer.
func (c *powerStatusCmd) Run(ctx context.Context, a *app) error {
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	if s.NCN.Power == nil {
		return failed("power status", refuse("", "the site file names no BMCs"))
	}
	nodes, err := nodesOf(ctx, s, c.Hosts)
	if err != nil {
		return failed("power status", err)
	}
	var silent error
	rows := [][]string{{"NODE", "POWER"}}
	all := askPower(ctx, s, nodes)
	for _, p := range all {
		text := string(p.Power)
		if p.Error != "" {
			text = "unknown: " + p.Error
			silent = lifecycle.Errorf(lifecycle.Unavailable, "ncnctl", "", "not every BMC answers")
		}
		rows = append(rows, []string{p.Node, text})
	}
	if a.Output != "table" {
		err = a.data(map[string]any{"cluster": s.File.Cluster, "nodes": all})
	} else {
		table(a.stdout, rows, nil)
	}
	if err != nil {
		return err
	}
	return failed("power status", silent, a.command("doctor"))
}

func askPower(ctx context.Context, s *site.Site, nodes []lifecycle.Node) []nodePower {
	return atOnce(nodes, func(n lifecycle.Node) nodePower {
		if n.BMC == "" {
			return nodePower{Node: n.Name, Error: noBMC}
		}
		ctx, cancel := context.WithTimeout(ctx, askTimeout)
		defer cancel()
		state, err := s.NCN.Power.State(ctx, bmcOf(n))
		if err != nil {
			return nodePower{Node: n.Name, Error: reason(err)}
		}
		return nodePower{Node: n.Name, Power: state}
	})
}

// bmcOf returns the BMC of a node. The node x3000c0s7b0n0, for example, has the BMC x3000c0s7b0.
func bmcOf(n lifecycle.Node) power.BMC {
	name := n.BMC
	if at := strings.LastIndexByte(n.XName, 'n'); at > 0 {
		name = n.XName[:at]
	}
	return power.BMC{Name: name, Host: n.BMC}
}

// switching has the argument and the flags of the commands that turn a node off.
type switching struct {
	single
	confirmation
	Force string `help:"Cut the power at once, although pods run on the node or the cluster needs it. The reason is recorded." placeholder:"REASON"`
}

func (c *switching) runVerb(ctx context.Context, a *app, what string, verb ncn.Verb) error {
	if c.Force != "" {
		a.say("WARNING: --force skips the gates. Pods end uncleanly, and etcd or Ceph may lose its quorum.")
	}
	return a.single(ctx, what, c.single, &c.confirmation, verb, ncn.Force(c.Force))
}

type powerOnCmd struct{ single }

// Run turns the node on.
func (c *powerOnCmd) Run(ctx context.Context, a *app) error {
	return a.single(ctx, "Power on", c.single, nil, ncn.PowerOn)
}

type powerOffCmd struct{ switching }

// Run turns the node off.
func (c *powerOffCmd) Run(ctx context.Context, a *app) error {
	return c.runVerb(ctx, a, "Power off", ncn.PowerOff)
}

type powerCycleCmd struct{ switching }

// Run turns the node off and on.
func (c *powerCycleCmd) Run(ctx context.Context, a *app) error {
	return c.runVerb(ctx, a, "Power cycle", ncn.PowerCycle)
}

// powerKind is the beginning of the kinds of the power verbs.
const powerKind = "ncn.power-"

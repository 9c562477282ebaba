package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

type powerCmd struct {
	Status powerStatusCmd `cmd:"" help:"Show whether nodes are on."`
	On     powerOnCmd     `cmd:"" help:"Turn a node on, and check that it is on."`
	Off    powerOffCmd    `cmd:"" help:"Turn a node off, and check that it stays off."`
	Cycle  powerCycleCmd  `cmd:"" help:"Turn a node off and on, without waiting until it is up."`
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

// switching has the argument and the flag of the commands that turn a node off.
type switching struct {
	Host string `arg:"" help:"Name of the node."`
	confirmation
}

// Help says what stops the run.
func (*switching) Help() string { return stopHelp("resume") }

type powerOnCmd struct {
	Host string `arg:"" help:"Name of the node."`
}

// Run turns the node on.
func (c *powerOnCmd) Run(ctx context.Context, a *app) error {
	return a.power(ctx, c.Host, "on", nil)
}

type powerOffCmd struct{ switching }

// Run turns the node off.
func (c *powerOffCmd) Run(ctx context.Context, a *app) error {
	return a.power(ctx, c.Host, "off", &c.confirmation)
}

type powerCycleCmd struct{ switching }

// Run turns the node off and on.
func (c *powerCycleCmd) Run(ctx context.Context, a *app) error {
	return a.power(ctx, c.Host, "cycle", &c.confirmation)
}

// power turns a node on or off, or both. power runs a plan for this, so that the journal locks the node and records the effect.
func (a *app) power(ctx context.Context, host, what string, c *confirmation) error {
	name := "power " + what + " " + host
	if c != nil {
		if err := c.check([]string{host}); err != nil {
			return failed(name, err)
		}
	}
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	list, err := hosts(ctx, s, []string{host})
	if err != nil {
		return failed(name, err)
	}
	node, err := s.NCN.Inventory.Node(ctx, host)
	if err == nil {
		err = mayPower(ctx, s, list[0], node, what)
	}
	if err == nil && c != nil {
		a.say("Cluster: %s", clean(s.File.Cluster))
		a.say("Down: everything that runs on %s ends. Its pods are not evicted first: ncnctl drain does that.", clean(node.Name))
		err = a.askName(ctx, name, node.Name, []string{host}, *c)
	}
	if err != nil {
		return failed(name, err)
	}
	p, err := powerPlan(s, node, powerKind+what)
	if err != nil {
		return failed(name, err)
	}
	p.ID = time.Now().UTC().Format("20060102t150405") + "-" + strings.ToLower(rand.Text()[:8])
	show := a.progress(node.Name)
	err = lifecycle.Run(ctx, p, a.drive(s, show)...)
	show.close()
	one := outcomes{list: []outcome{outcomeOf(ctx, s, p, node.Name, err)}}
	if one.list[0].Run == "" {
		return failed(name, err) // it was not started
	}
	if err := one.write(a, s); err != nil {
		return err
	}
	return failed(name, err)
}

// mayPower returns an error when a node must not be turned on or off now. An armed node must not boot, because the node would
// erase its disks. A node must not be turned off when a reboot would not turn it off, because etcd or Ceph needs the node.
func mayPower(ctx context.Context, s *site.Site, h ncn.Host, node lifecycle.Node, what string) error {
	if what != "on" {
		p, err := ncn.Plan(ctx, ncn.Reboot, h)
		if err != nil {
			return err
		}
		off := slices.IndexFunc(p.Steps, func(s lifecycle.Step) bool { return s.ID == "power-off" })
		if err := p.Steps[off].Before(ctx); err != nil {
			return err
		}
	}
	if what == "off" {
		return nil
	}
	e, err := s.NCN.BSS.Get(ctx, node.XName)
	if err == nil && bss.Armed(e) {
		err = refuse(node.Name, "%s is armed (metal.no-wipe is not 1): it would erase its disks at this boot; disarm it first", node.Name)
	}
	return err
}

// powerKind is the beginning of the kinds of this program's own plans.
const powerKind = "ncnctl.power-"

// planner returns a planner for all runs that this program can begin, so that this program can also resume them.
func planner(s *site.Site) lifecycle.Planner {
	known := ncn.Planner(s.NCN)
	return func(ctx context.Context, kind string, args, facts json.RawMessage) (*lifecycle.Plan, error) {
		if !strings.HasPrefix(kind, powerKind) {
			return known(ctx, kind, args, facts)
		}
		var node lifecycle.Node
		if err := json.Unmarshal(args, &node); err != nil {
			return nil, lifecycle.Errorf(lifecycle.Invalid, "ncnctl", "", "the arguments in the journal: %w", err)
		}
		return powerPlan(s, node, kind)
	}
}

// powerPlan returns the plan of this kind for a node.
func powerPlan(s *site.Site, node lifecycle.Node, kind string) (*lifecycle.Plan, error) {
	args, err := json.Marshal(node)
	if err != nil {
		return nil, err
	}
	step := func(what string, act func(context.Context, power.Controller, power.BMC, ...power.Option) error) lifecycle.Step {
		return lifecycle.Step{
			ID: "power-" + what, Effect: lifecycle.Idempotent, Summary: fmt.Sprintf("turn %s %s, and see it %s", node.Name, what, what),
			Before: func(ctx context.Context) error { return mayPower(ctx, s, s.NCN.Host(node.Name), node, what) },
			Do: func(ctx context.Context) error {
				opts := []power.Option{power.WithProgress(func(what, why string) { lifecycle.Notify(ctx, what, why) })}
				if s.NCN.Settle > 0 {
					opts = append(opts, power.WithSettle(s.NCN.Settle))
				}
				if s.NCN.Poll > 0 {
					opts = append(opts, power.WithPoll(s.NCN.Poll, s.NCN.Poll))
				}
				return act(ctx, s.NCN.Power, bmcOf(node), opts...)
			},
		}
	}
	p := &lifecycle.Plan{Kind: kind, Target: node.Name, Args: args}
	switch strings.TrimPrefix(kind, powerKind) {
	case "on":
		p.Steps = []lifecycle.Step{step("on", power.TurnOn)}
	case "off":
		p.Steps = []lifecycle.Step{step("off", power.TurnOff)}
	case "cycle":
		p.Steps = []lifecycle.Step{step("off", power.TurnOff), step("on", power.TurnOn)}
	default:
		return nil, lifecycle.Errorf(lifecycle.NotFound, "ncnctl", "", "this program has no plan of the kind %q: resume the run with the program that started it", kind)
	}
	return p, nil
}

package main

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/ncn"
)

// single has the argument and the flag of the commands for one step on one node.
type single struct {
	Host   string `arg:"" help:"Name of the node."`
	DryRun bool   `help:"Check what each step would do, and change nothing."`
}

// Help says what stops the run.
func (*single) Help() string { return stopHelp("resume") }

type backupCmd struct {
	single
	Path []string `help:"Further path to back up, relative to /. May be repeated." placeholder:"PATH"`
}

// Run backs the node up.
func (c *backupCmd) Run(ctx context.Context, a *app) error {
	return a.single(ctx, "Back up", c.single, nil, ncn.Backup, ncn.Paths(c.Path...))
}

type wipeCmd struct {
	single
	confirmation
	Role string `help:"Required role of the node: master, worker or storage." enum:"master,worker,storage" default:"worker"`
}

// Run wipes the node.
func (c *wipeCmd) Run(ctx context.Context, a *app) error {
	return a.single(ctx, "Wipe", c.single, &c.confirmation, ncn.Wipe, ncn.Role(c.Role))
}

type bootParametersCmd struct {
	single
	image
	Global map[string]string `help:"Value for the meta-data of Global in BSS, by dotted key. Values that are not JSON are text. May be repeated." placeholder:"KEY=VALUE" mapsep:"none"`
}

// Run sets the boot parameters.
func (c *bootParametersCmd) Run(ctx context.Context, a *app) error {
	values := map[string]any{}
	for _, key := range slices.Sorted(maps.Keys(c.Global)) {
		dec := json.NewDecoder(strings.NewReader(c.Global[key]))
		dec.UseNumber()
		var v any
		if err := dec.Decode(&v); err != nil || dec.More() {
			v = c.Global[key]
		}
		values[key] = v
	}
	return a.single(ctx, "Set the boot parameters of", c.single, nil, ncn.SetBootParameters, append(c.options(), ncn.GlobalData(values))...)
}

type restoreCmd struct {
	single
	confirmation
	From string `help:"Prefix of the backup in the store. Default: the latest backup." placeholder:"PREFIX"`
}

// Run puts the node's files back.
func (c *restoreCmd) Run(ctx context.Context, a *app) error {
	return a.single(ctx, "Restore", c.single, &c.confirmation, ncn.Restore, ncn.FromBackup(c.From))
}

type disarmCmd struct {
	single
}

// Run disarms the node.
func (c *disarmCmd) Run(ctx context.Context, a *app) error {
	return a.single(ctx, "Disarm", c.single, nil, ncn.Disarm)
}

// single runs a verb on a node. If c is not nil, single asks the user to confirm the plan before the plan runs, and runs
// exactly the plan that the user has confirmed.
func (a *app) single(ctx context.Context, what string, on single, c *confirmation, verb ncn.Verb, opts ...ncn.Option) error {
	name := strings.ToLower(what) + " " + on.Host
	if c != nil {
		if err := c.check([]string{on.Host}); err != nil {
			return failed(name, err)
		}
	}
	if on.DryRun {
		return a.dryRun(ctx, strings.ToLower(what), []string{on.Host}, verb, opts...)
	}
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	list, err := s.NCN.Hosts(ctx, on.Host)
	if err == nil && c != nil { // the others, such as disarm and uncordon, must be possible while the node waits in a rollout
		err = site.Free(ctx, s.Journal, list[0].Name)
	}
	if err != nil {
		return failed(name, err)
	}
	plan, err := ncn.Plan(ctx, verb, list[0], opts...)
	if err == nil && c != nil {
		err = a.ask(ctx, s.File.Cluster, what, []string{on.Host}, *c, plan)
	}
	if err != nil {
		return failed(name, err)
	}
	show := a.progress(on.Host)
	err = lifecycle.Run(ctx, plan, a.drive(s, show)...)
	show.close()
	one := outcomes{list: []outcome{outcomeOf(ctx, s, plan, on.Host, err)}}
	if one.list[0].Run == "" {
		return failed(name, err) // it was not started
	}
	if err := one.write(a, s); err != nil {
		return err
	}
	if err == nil && what == "Drain" {
		a.say("%s is empty and stays cordoned. To put it back into service: %s", on.Host, a.command("uncordon", on.Host))
	}
	if err == nil && what == "Wipe" {
		a.afterWipe(on.Host, plan)
	}
	return failed(name, err)
}

// dryRun shows what each step of a verb would do to each of the hosts now.
func (a *app) dryRun(ctx context.Context, what string, hosts []string, verb ncn.Verb, opts ...ncn.Option) error {
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	var all []forecast
	for _, host := range hosts {
		f := forecast{Node: host, Kind: what}
		p, err := ncn.Plan(ctx, verb, s.NCN.Host(host), opts...)
		if err == nil {
			f.Steps, err = lifecycle.DryRun(ctx, p)
		}
		if err != nil {
			return failed("dry run: "+what+" "+host, err)
		}
		all = append(all, f)
	}
	return a.showForecasts(s, all)
}

// afterWipe tells in which state a wipe has left the node.
func (a *app) afterWipe(host string, plan *lifecycle.Plan) {
	if v, err := viewOf(plan); err == nil && v.Role == lifecycle.Storage {
		a.say("%s has lost its system, and its OSDs are down. To bring it back, run the commands reboot, restore and post-rebuild.", host)
		return
	}
	a.say("%s is armed: it erases itself at its next boot. To keep its disks: %s", host, a.command("disarm", host))
}

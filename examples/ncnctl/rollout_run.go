package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// confirmingAll has the flags of commands that ask once for many hosts.
type confirmingAll struct {
	confirmation
	confirmingCount
}

type confirmingCount struct {
	ConfirmCount   int    `help:"Confirm the number of hosts, together with --confirm-cluster, instead of typing it." placeholder:"N" and:"all"`
	ConfirmCluster string `help:"Confirm the cluster's name, together with --confirm-count." placeholder:"NAME" and:"all"`
}

type rolloutRunCmd struct {
	rebuilds
	confirmingAll
}

// Help says what stops the run.
func (*rolloutRunCmd) Help() string { return stopHelp("rollout resume") }

// Run asks the user to confirm all hosts, and then rebuilds them under the policy.
func (c *rolloutRunCmd) Run(ctx context.Context, a *app) error {
	t, err := c.task(a)
	if err != nil {
		return failed("rollout run", err)
	}
	return c.run(ctx, a, fmt.Sprintf("rollout of %d hosts", len(c.Hosts)), &c.rolling, t)
}

// run asks the user to confirm all hosts, and drives the rollout to its end.
func (c *confirmingAll) run(ctx context.Context, a *app, what string, on *rolling, t task) error {
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	r, err := c.confirmed(ctx, a, s, on, t)
	if err != nil {
		return failed(what, err)
	}
	show := a.progress()
	err = r.Run(ctx, a.drive(s, show)...)
	show.close()
	return a.endRollout(ctx, s, r.ID, what, err)
}

// confirmed returns a rollout that the user has confirmed. confirmed returns an error if another run or rollout has one of the
// hosts.
func (c *confirmingAll) confirmed(ctx context.Context, a *app, s *site.Site, on *rolling, t task) (*rollout.Rollout, error) {
	if err := c.check(on.Hosts); err != nil {
		return nil, err
	}
	r, err := on.rollout(ctx, a, s, t)
	if err != nil {
		return nil, err
	}
	if _, err := hosts(ctx, s, on.Hosts); err != nil {
		return nil, err
	}
	if r.Job.Kind == ncn.UpgradeKind {
		if err := a.foreseen(ctx, s, r); err != nil {
			return nil, err
		}
	}
	return r, c.ask(ctx, a, s, r, t)
}

// ask shows the cluster and the hosts. ask returns an error unless the user names all hosts, or the cluster and the number of
// hosts, and when another run or rollout took one of the hosts in the meantime.
func (c *confirmingAll) ask(ctx context.Context, a *app, s *site.Site, r *rollout.Rollout, t task) error {
	slots, err := order(r)
	if err != nil {
		return err
	}
	a.say("Cluster: %s", clean(s.File.Cluster))
	nodes := nodesIn(r)
	a.say("%s %d hosts:", t.name, len(nodes))
	rows := [][]string{{"  #", "NODE", "GROUP", "WAVE"}}
	for i, slot := range slots {
		rows = append(rows, []string{fmt.Sprintf("  %d", i+1), slot.Host, slot.Group, strconv.Itoa(slot.Wave)})
	}
	table(a.stderr, rows, nil)
	policy := r.Policy
	if r.Job.Kind == ncn.UpgradeKind { // the order says it
		policy.Serial, policy.PerGroup = false, 0
	}
	for _, limit := range limits(policy, len(slots)) {
		a.say("  %s", limit)
	}
	for _, line := range t.means {
		a.say("%s", clean(line))
	}
	if err := c.pass(ctx, a, t.name, s.File.Cluster, nodes); err != nil {
		return err
	}
	return site.Free(ctx, s.Journal, nodes...)
}

// pass returns an error unless the user names all hosts, or the cluster and the number of hosts.
func (c *confirmingAll) pass(ctx context.Context, a *app, what, cluster string, hosts []string) error {
	if !slices.ContainsFunc(hosts, func(h string) bool { return !slices.Contains(c.Confirm, h) }) {
		return nil
	}
	return c.passCount(ctx, a, what, cluster, len(hosts))
}

// passCount returns an error unless the user names the cluster and the number of hosts.
func (c *confirmingCount) passCount(ctx context.Context, a *app, what, cluster string, hosts int) error {
	switch {
	case c.ConfirmCluster != "" || c.ConfirmCount != 0:
		return matches(cluster, hosts, c.ConfirmCluster, strconv.Itoa(c.ConfirmCount))
	case !isTerminal(a.stdin):
		again := append(slices.Clone(a.args), "--confirm-count", strconv.Itoa(hosts), "--confirm-cluster", cluster)
		err := refuse("", "it was not confirmed, and there is no terminal to ask on")
		return failed(strings.ToLower(what), err, words(append([]string{"ncnctl"}, again...)))
	}
	fmt.Fprintf(a.stderr, "Type the cluster's name to continue: ")
	typed, err := a.readLine(ctx)
	if err != nil {
		return refuse("", "the cluster's name was not typed: %w", err)
	}
	fmt.Fprintf(a.stderr, "Type the number of hosts: ")
	number, err := a.readLine(ctx)
	if err != nil {
		return refuse("", "the number of hosts was not typed: %w", err)
	}
	return matches(cluster, hosts, typed, number)
}

// matches returns an error if the user named another cluster or another number of hosts.
func matches(cluster string, hosts int, saidCluster, saidHosts string) error {
	switch {
	case saidCluster != cluster:
		return refuse("", "%q was given, and the cluster is %s", saidCluster, cluster)
	case saidHosts != strconv.Itoa(hosts):
		return refuse("", "%q was given, and %d hosts are named", saidHosts, hosts)
	}
	return nil
}

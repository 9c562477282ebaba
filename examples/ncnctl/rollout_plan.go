package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

type rolloutPlanCmd struct {
	rebuilds
}

// rolloutForecast says what a rollout would do, in the form that the command prints.
type rolloutForecast struct {
	Cluster string         `json:"cluster"`
	Policy  rollout.Policy `json:"policy"`
	Hosts   []plannedHost  `json:"hosts"`
	Limits  []string       `json:"limits"`
	Begins  []string       `json:"begins"` // these hosts, now
	Waits   []string       `json:"waits"`  // what keeps the others

	Forecast *ncn.Forecast `json:"forecast,omitempty"` // of masters and storage nodes
}

type plannedHost struct {
	Node  string `json:"node"`
	Group string `json:"group"`
	Wave  int    `json:"wave"`
}

// Run shows what a rollout would do. Run asks for the inventory and for the hosts that are out, but connects to no host.
func (c *rolloutPlanCmd) Run(ctx context.Context, a *app) error {
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	t, err := c.task(a)
	if err != nil {
		return failed("rollout plan", err)
	}
	r, err := c.rollout(ctx, a, s, t)
	if err != nil {
		return failed("rollout plan", err)
	}
	slots, err := order(r)
	if err != nil {
		return failed("rollout plan", err)
	}
	f := rolloutForecast{Cluster: s.File.Cluster, Policy: r.Policy, Limits: limits(r.Policy, len(slots))}
	for _, slot := range slots {
		f.Hosts = append(f.Hosts, plannedHost{slot.Host, slot.Group, slot.Wave})
	}
	state := rollout.State{Healthy: len(slots)}
	for _, slot := range slots {
		state.Hosts = append(state.Hosts, rollout.HostState{Host: slot.Host, Group: slot.Group})
	}
	r.LookOut(ctx, &state)
	f.Begins, f.Waits = decisions(r.Policy, state, time.Now())
	if f.Forecast, err = c.foresee(ctx, s, r); err != nil {
		return failed("rollout plan", err)
	}
	if a.Output != "table" {
		return a.data(f)
	}
	f.show(a)
	return nil
}

// order returns the hosts in the order of the rollout, each with its wave. To find the order, order computes the schedule of a
// rollout in which hosts wait only for their waves.
func order(r *rollout.Rollout) ([]rollout.Slot, error) {
	p := r.Policy
	free := rollout.Rollout{Hosts: r.Hosts, Group: r.Group, Policy: rollout.Policy{
		Width: len(r.Hosts), Canary: p.Canary, Serial: p.Serial, Waves: rollout.Waves{First: p.Waves.First, Growth: p.Waves.Growth},
	}}
	schedule, err := free.Preview(func(string) time.Duration { return time.Minute }, time.Time{}.AddDate(2000, 0, 0))
	return schedule.Hosts, err
}

// decisions returns the hosts that a rollout would begin now, and the reasons for which the other hosts would then wait.
func decisions(p rollout.Policy, state rollout.State, now time.Time) (begins, waits []string) {
	begins, waits = []string{}, []string{}
	begun := map[string]bool{}
	for _, host := range rollout.Decide(p, state, now).Start {
		begins = append(begins, host)
		begun[host] = true
	}
	for i := range state.Hosts {
		if begun[state.Hosts[i].Host] {
			state.Hosts[i].Started, state.LastStarted = now, i+1
		}
	}
	for _, b := range rollout.Decide(p, state, now).Why {
		waits = append(waits, b.String())
	}
	return begins, waits
}

func (f *rolloutForecast) show(a *app) {
	fmt.Fprintf(a.stdout, "Cluster: %s\n\n", clean(f.Cluster))
	rows := [][]string{{"#", "NODE", "GROUP", "WAVE"}}
	for i, h := range f.Hosts {
		rows = append(rows, []string{strconv.Itoa(i + 1), h.Node, h.Group, strconv.Itoa(h.Wave)})
	}
	table(a.stdout, rows, nil)
	fmt.Fprintln(a.stdout)
	for _, limit := range f.Limits {
		fmt.Fprintln(a.stdout, clean(limit))
	}
	begins := "none"
	if len(f.Begins) > 0 {
		begins = strings.Join(f.Begins, ", ")
	}
	fmt.Fprintf(a.stdout, "\nStarts now: %s\n", clean(begins))
	for _, w := range f.Waits {
		fmt.Fprintf(a.stdout, "Then waits: %s\n", clean(w))
	}
	fmt.Fprintf(a.stdout, "The disks to erase are planned when a host's turn comes; to see them now: %s\n", a.command("plan", "HOST"))
	showForecast(a.stdout, f.Forecast)
}

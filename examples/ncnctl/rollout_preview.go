package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

type rolloutPreviewCmd struct {
	rebuilds
	Duration []hostTime `help:"Time that each host takes, such as 25m, or HOST=40m for one host. May be repeated." required:"" sep:"none" placeholder:"[HOST=]TIME"`
	Start    time.Time  `help:"Start of the rollout, such as 2026-11-20T18:00:00Z. Default: now." placeholder:"TIME"`
}

// hostTime is the time that one host takes. If Host is empty, Time is for all hosts that have no time of their own.
type hostTime struct {
	Host string
	Time time.Duration
}

// UnmarshalText reads "25m" or "ncn-w003=40m".
func (h *hostTime) UnmarshalText(text []byte) (err error) {
	host, span, named := strings.Cut(string(text), "=")
	if !named {
		host, span = "", string(text)
	}
	h.Host = host
	if h.Time, err = time.ParseDuration(span); err == nil && h.Time <= 0 {
		err = fmt.Errorf("%q is not a duration: want one such as 25m", span)
	}
	return err
}

// durations returns the time that each host takes.
func durations(hosts []string, given []hostTime) (map[string]time.Duration, error) {
	takes := map[string]time.Duration{}
	for _, d := range given {
		if d.Host != "" && !slices.Contains(hosts, d.Host) {
			return nil, refuse("", "--duration names %s, which is none of the hosts", d.Host)
		}
		takes[d.Host] = d.Time
	}
	for _, h := range hosts {
		if takes[h] == 0 {
			takes[h] = takes[""]
		}
		if takes[h] == 0 {
			return nil, refuse("", "no duration is given for %s: add --duration 25m for all hosts", h)
		}
	}
	return takes, nil
}

// schedule is a preview in the form that the command prints.
type schedule struct {
	Cluster string      `json:"cluster"`
	Hosts   []slot      `json:"hosts"`
	Start   time.Time   `json:"start"`
	End     time.Time   `json:"end"`
	Worst   worstMoment `json:"worst"`
	Left    []string    `json:"left,omitempty"`
	Why     string      `json:"why,omitempty"`

	Forecast *ncn.Forecast `json:"forecast,omitempty"`
}

type slot struct {
	plannedHost
	Start time.Time `json:"start"`
	End   time.Time `json:"end"`
}

// worstMoment is the time at which the most hosts are out.
type worstMoment struct {
	Time  time.Time `json:"time"`
	Nodes []string  `json:"nodes"`
}

// Run shows the schedule.
func (c *rolloutPreviewCmd) Run(ctx context.Context, a *app) error {
	const what = "rollout preview"
	takes, err := durations(c.Hosts, c.Duration)
	if err != nil {
		return failed(what, err)
	}
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	t, err := c.task(a)
	if err != nil {
		return failed(what, err)
	}
	r, err := c.rollout(ctx, a, s, t)
	if err != nil {
		return failed(what, err)
	}
	view, err := preview(ctx, s, r, takes, c.Start)
	if err == nil {
		view.Forecast, err = c.foresee(ctx, s, r)
	}
	if err != nil {
		return failed(what, err)
	}
	if a.Output != "table" {
		return a.data(view)
	}
	view.show(a)
	return nil
}

// preview computes the schedule of a rollout that begins at start, or now if start is zero.
func preview(ctx context.Context, s *site.Site, r *rollout.Rollout, takes map[string]time.Duration, start time.Time) (schedule, error) {
	out, err := r.Out(ctx)
	if err != nil {
		return schedule{}, err
	}
	if start.IsZero() {
		start = time.Now()
	}
	got, err := r.Preview(func(host string) time.Duration { return takes[host] }, start.UTC(), out...)
	return scheduleOf(s.File.Cluster, got), err
}

func scheduleOf(cluster string, got rollout.Schedule) schedule {
	view := schedule{
		Cluster: cluster, Hosts: []slot{}, Start: got.Start, End: got.End, Left: got.Left, Why: got.Why,
		Worst: worstMoment{got.Worst.Time, append([]string{}, got.Worst.Hosts...)},
	}
	for _, h := range got.Hosts {
		view.Hosts = append(view.Hosts, slot{plannedHost{h.Host, h.Group, h.Wave}, h.Start, h.End})
	}
	return view
}

func (v *schedule) show(a *app) {
	rows := [][]string{{"NODE", "GROUP", "WAVE", "BEGINS", "ENDS"}}
	for _, h := range v.Hosts {
		rows = append(rows, []string{h.Node, h.Group, strconv.Itoa(h.Wave), stamp(h.Start), stamp(h.End)})
	}
	table(a.stdout, rows, nil)
	fmt.Fprintf(a.stdout, "\nBegins %s, ends %s, takes %v\n", stamp(v.Start), stamp(v.End), v.End.Sub(v.Start).Round(time.Second))
	if len(v.Worst.Nodes) > 0 {
		fmt.Fprintf(a.stdout, "Most are unavailable at %s: %d (%s)\n", stamp(v.Worst.Time), len(v.Worst.Nodes), clean(strings.Join(v.Worst.Nodes, ", ")))
	}
	if len(v.Left) > 0 {
		fmt.Fprintf(a.stdout, "Not started: %s: %s\n", clean(strings.Join(v.Left, ", ")), clean(v.Why))
	}
	showForecast(a.stdout, v.Forecast)
}

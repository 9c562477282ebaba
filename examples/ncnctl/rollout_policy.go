package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"

	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// policyFlags has the flags for a policy, and the flag for a file with a policy.
type policyFlags struct {
	Policy string `help:"YAML file with the policy, instead of the flags below. Its keys are the names of the flags." type:"path" placeholder:"FILE"`
	policyValues
}

// policyValues has the values of a policy in the form that people type. A policy file has the same names.
type policyValues struct {
	Width          int           `json:"width" group:"Policy:" help:"Number of hosts that run at once. Default: 1." placeholder:"N"`
	MaxUnavailable amount        `json:"max-unavailable" group:"Policy:" help:"Maximum number of unavailable hosts, including those that others took out: 3, 25% or 3,25%. Default: the width." placeholder:"N|N%"`
	Canary         int           `json:"canary" group:"Policy:" help:"Number of hosts that must succeed before the others start." placeholder:"N"`
	WaveFirst      amount        `json:"wave-first" group:"Policy:" help:"Size of the first wave. Default: no waves." placeholder:"N|N%"`
	WaveGrowth     float64       `json:"wave-growth" group:"Policy:" help:"Growth of the waves: 2 doubles each wave." placeholder:"F"`
	Soak           site.Duration `json:"soak" group:"Policy:" help:"Pause between two waves, and after the canaries, such as 10m." placeholder:"TIME"`
	Budget         amount        `json:"budget" group:"Policy:" help:"Number of hosts that may fail. One more failure halts the rollout. Default: 0." placeholder:"N|N%"`
	BudgetPerWave  amount        `json:"budget-per-wave" group:"Policy:" help:"Number of hosts of one wave that may fail." placeholder:"N|N%"`
	MinTried       int           `json:"min-tried" group:"Policy:" help:"Number of hosts that must have run before a percentage of failures counts." placeholder:"N"`
	PerGroup       int           `json:"per-group" group:"Policy:" help:"Maximum number of hosts of one rack that run at once." placeholder:"N"`
	Serial         bool          `json:"serial" group:"Policy:" help:"Finish one rack before the next one starts."`
	Window         []window      `json:"window" group:"Policy:" help:"Time window in which hosts may start, such as 'Mon-Fri 22:00-05:00 Europe/Zurich'. Default: every day, UTC. May be repeated." sep:"none" placeholder:"WINDOW"`
	NotBefore      time.Time     `json:"not-before" group:"Policy:" help:"Earliest start of the first host, such as 2026-11-20T18:00:00Z." placeholder:"TIME"`
	Stagger        site.Duration `json:"stagger" group:"Policy:" help:"Minimum time between the starts of two hosts, such as 30s." placeholder:"TIME"`
	HostDeadline   site.Duration `json:"host-deadline" group:"Policy:" help:"Time limit for one host, such as 2h. A host that takes longer has failed." placeholder:"TIME"`
	OutDeadline    site.Duration `json:"out-deadline" group:"Policy:" help:"The rollout halts when hosts that others took out block it for this time. Default: 24h." placeholder:"TIME"`
}

// Validate is called by kong.
func (f policyFlags) Validate() error {
	if f.Policy != "" && !reflect.DeepEqual(f.policyValues, policyValues{}) {
		return errors.New("--policy: give the file or the other flags of the policy, not both")
	}
	return nil
}

// policy returns the policy. policy returns an error if the values do not fit together.
func (f policyFlags) policy() (rollout.Policy, error) {
	v := f.policyValues
	if f.Policy != "" {
		text, err := os.ReadFile(f.Policy)
		if err != nil {
			return rollout.Policy{}, lifecycle.Errorf(lifecycle.Invalid, "ncnctl", "", "the policy file: %w", err)
		}
		if err := yaml.UnmarshalStrict(text, &v); err != nil {
			return rollout.Policy{}, lifecycle.Errorf(lifecycle.Invalid, "ncnctl", "", "the policy file %s: %w", f.Policy, err)
		}
	}
	p := rollout.Policy{
		Width: v.Width, MaxUnavailable: v.MaxUnavailable.Amount, Canary: v.Canary,
		Waves:    rollout.Waves{First: v.WaveFirst.Amount, Growth: v.WaveGrowth, Soak: v.Soak.Duration},
		Budget:   rollout.Budget{Total: v.Budget.Amount, PerWave: v.BudgetPerWave.Amount, MinTried: v.MinTried},
		PerGroup: v.PerGroup, Serial: v.Serial, NotBefore: v.NotBefore,
		Stagger: v.Stagger.Duration, HostDeadline: v.HostDeadline.Duration, OutDeadline: v.OutDeadline.Duration,
	}
	for _, w := range v.Window {
		p.Windows = append(p.Windows, w.Window)
	}
	return p, p.Check()
}

// amount is a [rollout.Amount] that can also be a number in a file.
type amount struct{ rollout.Amount }

// UnmarshalJSON reads 3 as well as "3", "25%" and "3,25%".
func (a *amount) UnmarshalJSON(text []byte) error { return a.UnmarshalText(bytes.Trim(text, `"`)) }

// window is a [rollout.Window] in the form that people type: "Mon-Fri,Sun 22:00-05:00 Europe/Zurich".
type window struct{ rollout.Window }

var days = []string{"Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat"}

// UnmarshalText reads a window. UnmarshalText does not check the times and the zone; the check of the policy does.
func (w *window) UnmarshalText(text []byte) error {
	fail := fmt.Errorf("%q is no window: want one such as Mon-Fri 22:00-05:00 Europe/Zurich", text)
	fields := strings.Fields(string(text))
	var got rollout.Window
	if len(fields) > 1 && !strings.Contains(fields[0], ":") {
		var ok bool
		if got.Days, ok = parseDays(fields[0]); !ok {
			return fail
		}
		fields = fields[1:]
	}
	if len(fields) == 0 || len(fields) > 2 {
		return fail
	}
	var ok bool
	if got.Start, got.End, ok = strings.Cut(fields[0], "-"); !ok {
		return fail
	}
	if len(fields) == 2 {
		got.Location = fields[1]
	}
	w.Window = got
	return nil
}

// parseDays reads "Mon-Fri,Sun".
func parseDays(text string) ([]time.Weekday, bool) {
	var list []time.Weekday
	for part := range strings.SplitSeq(text, ",") {
		first, last, isRange := strings.Cut(part, "-")
		if !isRange {
			last = first
		}
		from, to := slices.Index(days, first), slices.Index(days, last)
		if from < 0 || to < 0 {
			return nil, false
		}
		for d := from; ; d = (d + 1) % len(days) {
			list = append(list, time.Weekday(d))
			if d == to {
				break
			}
		}
	}
	return list, true
}

// windowText returns a window in the form that people type.
func windowText(w rollout.Window) string {
	var list []string
	for _, d := range w.Days {
		list = append(list, days[d])
	}
	return strings.TrimSpace(fmt.Sprintf("%s %s-%s %s", strings.Join(list, ","), w.Start, w.End, w.Location))
}

// limits returns lines that tell what a policy means for this number of hosts.
func limits(p rollout.Policy, hosts int) []string {
	width := max(1, p.Width)
	unavailable := width
	if p.MaxUnavailable != (rollout.Amount{}) {
		unavailable = p.MaxUnavailable.Of(hosts)
	}
	list := []string{
		fmt.Sprintf("at once: %d", width),
		fmt.Sprintf("unavailable: at most %d of %d, including those that others took out", unavailable, hosts),
	}
	add := func(on bool, format string, args ...any) {
		if on {
			list = append(list, fmt.Sprintf(format, args...))
		}
	}
	failures := "none"
	if b := p.Budget.Total; b != (rollout.Amount{}) {
		failures = b.String()
	}
	add(true, "failures accepted: %s", failures)
	add(p.Budget.PerWave != (rollout.Amount{}), "failures accepted in one wave: %s", p.Budget.PerWave)
	add(p.Budget.MinTried > 0, "a percentage of failures counts after %d hosts", p.Budget.MinTried)
	add(p.Canary > 0, "canaries, which must all succeed: %d", p.Canary)
	add(p.Waves.Soak > 0, "between waves: %v", p.Waves.Soak)
	add(p.PerGroup > 0, "of one rack at once: %d", p.PerGroup)
	add(p.Serial, "one rack after the other")
	for _, w := range p.Windows {
		add(true, "starts only: %s", windowText(w))
	}
	add(!p.NotBefore.IsZero(), "starts not before: %s", stamp(p.NotBefore))
	add(p.Stagger > 0, "between two starts: %v", p.Stagger)
	add(p.HostDeadline > 0, "one host may take: %v", p.HostDeadline)
	return list
}

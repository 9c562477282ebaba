package specflags

import (
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/timewindow"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// Policy has the common fields of a [rollout.Policy]. Programs can set the others.
type Policy struct {
	MaxConcurrent  int                  `placeholder:"N" help:"Nodes to work on at once. Default: 1."`
	MaxUnavailable rollout.IntOrPercent `placeholder:"N|N%" help:"Limit on nodes out of service. Default: --max-concurrent, or the site's."`
	Canary         int                  `placeholder:"N" help:"Nodes that must succeed before the others start."`
	Wave           rollout.IntOrPercent `placeholder:"N|N%" help:"Size of each wave. Default: no waves."`
	Soak           time.Duration        `placeholder:"TIME" help:"Pause between nodes, or between canaries and waves."`
	MaxPerZone     int                  `placeholder:"N" help:"Nodes to work on at once per zone or cabinet."`
	ZoneByZone     bool                 `help:"Finish one zone or cabinet before the next begins."`
	FailureBudget  rollout.IntOrPercent `placeholder:"N|N%" help:"Failed nodes to tolerate before halting. Default: 0."`
	Window         []Window             `sep:"none" help:"When nodes may start: 'Mon-Fri 22:00-05:00 Europe/Zurich'. Default zone: UTC."`
	NotBefore      Time                 `placeholder:"TIME" help:"Earliest start, such as 2030-01-31T18:00:00Z."`
	NotAfter       Time                 `placeholder:"TIME" help:"Do not start any more nodes after this time."`
}

// Policy converts the flags.
func (f Policy) Policy() rollout.Policy {
	p := rollout.Policy{
		MaxConcurrent:  f.MaxConcurrent,
		MaxUnavailable: f.MaxUnavailable,
		MaxPerGroup:    f.MaxPerZone,
		Serial:         f.ZoneByZone,
		Canary:         f.Canary,
		Waves:          rollout.Waves{Size: f.Wave, Soak: lifecycle.Duration(f.Soak)},
		Budget:         rollout.Budget{Total: f.FailureBudget},
		NotBefore:      f.NotBefore.value,
		NotAfter:       f.NotAfter.value,
	}
	for _, w := range f.Window {
		p.Windows = append(p.Windows, w.Window)
	}
	return p
}

// FormatPolicy returns the flags for a policy. It returns false if they cannot express all of it.
func FormatPolicy(p rollout.Policy) (flags []string, isComplete bool) {
	f := Policy{
		MaxConcurrent:  p.MaxConcurrent,
		MaxUnavailable: p.MaxUnavailable,
		MaxPerZone:     p.MaxPerGroup,
		ZoneByZone:     p.Serial,
		Canary:         p.Canary,
		Wave:           p.Waves.Size,
		Soak:           time.Duration(p.Waves.Soak),
		FailureBudget:  p.Budget.Total,
		NotBefore:      Time{p.NotBefore},
		NotAfter:       Time{p.NotAfter},
	}
	for _, w := range p.Windows {
		f.Window = append(f.Window, Window{w})
	}
	return format("", f), isSameRequest(p, f.Policy())
}

// Time is the value of a flag that takes a date and a time.
type Time struct{ value time.Time }

// UnmarshalText reads a time.
func (t *Time) UnmarshalText(text []byte) (err error) {
	t.value, err = timewindow.ParseTime(string(text))
	return err
}

// String returns a text that UnmarshalText reads.
func (t Time) String() string { return t.value.Format(time.RFC3339Nano) }

// Window is a [rollout.Window] as people type it: "Mon-Fri,Sun 22:00-05:00 Europe/Zurich".
type Window struct{ rollout.Window }

// UnmarshalText reads a window. The library checks the times and the zone.
func (w *Window) UnmarshalText(text []byte) error {
	parsed, err := timewindow.Parse(string(text))
	w.Window = rollout.Window(parsed)
	return err
}

// String returns the window in the form that people type, with its time zone.
func (w Window) String() string { return timewindow.Window(w.Window).String() }

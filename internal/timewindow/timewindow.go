// Package timewindow reads daily maintenance windows, and computes when they open and close in
// their time zones.
package timewindow

import (
	"cmp"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Window has the fields of rollout.Window, which documents them.
type Window struct {
	Location   string
	Days       []time.Weekday
	Start, End string
}

type parsedWindow struct {
	zone       *time.Location
	days       [7]bool
	start, end int // minutes from midnight
}

const minutesPerDay = 24 * 60

// zoneName returns the window's time zone, with the default filled in.
func (w Window) zoneName() string {
	if w.Location == "" || strings.EqualFold(w.Location, "UTC") {
		return "UTC"
	}
	return w.Location
}

func (w Window) parseWindow() (parsedWindow, error) {
	zone, err := time.LoadLocation(w.zoneName())
	if err != nil || w.Location == "Local" {
		const format = "%q is not a known time zone: expected an IANA name such as Europe/Zurich, " +
			"and the zone data installed (or the program built with the package time/tzdata)"
		return parsedWindow{}, lifecycle.Invalid.Errorf(format, w.Location)
	}

	out := parsedWindow{zone: zone}
	for _, d := range w.Days {
		if d < time.Sunday || d > time.Saturday {
			return out, lifecycle.Invalid.Errorf("invalid weekday %d: must be between 0 (Sunday) and 6", d)
		}
		out.days[d] = true
	}
	if len(w.Days) == 0 {
		out.days = [7]bool{true, true, true, true, true, true, true}
	}

	out.start, err = parseTimeOfDay(w.Start)
	if err != nil {
		return out, err
	}
	out.end, err = parseTimeOfDay(w.End)
	out.end = cmp.Or(out.end, minutesPerDay) // or else 24:00-00:00 would never open
	return out, err
}

// parseTimeOfDay returns the minutes from midnight of "22:00". "24:00" is the end of the day.
func parseTimeOfDay(text string) (int, error) {
	if text == "24:00" {
		return minutesPerDay, nil
	}
	clock, err := time.Parse("15:04", text)
	if err != nil {
		return 0, lifecycle.Invalid.Errorf("invalid time of day %q: use HH:MM, such as 22:00", text)
	}
	return clock.Hour()*60 + clock.Minute(), nil
}

// boundsOnDay returns when the window that begins on that day opens and closes.
func (w parsedWindow) boundsOnDay(year int, month time.Month, day int) (opens, closes time.Time) {
	opens = firstInstantAtClockTime(year, month, day, w.start, w.zone)
	if w.end <= w.start {
		day++
	}
	return opens, firstInstantAtClockTime(year, month, day, w.end, w.zone)
}

// firstInstantAtClockTime returns the first moment at which clocks in zone show that time of that
// day, or a later time.
func firstInstantAtClockTime(year int, month time.Month, day, minutes int, zone *time.Location) time.Time {
	t := time.Date(year, month, day, 0, minutes, 0, 0, zone)
	want := time.Date(year, month, day, 0, minutes, 0, 0, time.UTC).Unix()
	_, offset := t.Zone()
	from, until := t.ZoneBounds()
	switch shown := t.Unix() + int64(offset); {
	case shown > want: // the time was skipped, and t is after the change
		return from
	case shown < want: // the time was skipped, and t is before the change
		return until
	case from.IsZero():
		return t
	}

	// If the clocks were set back, they may already have shown this time before the change.
	_, offset = from.Add(-time.Second).Zone()
	if first := time.Unix(want-int64(offset), 0); first.Before(from) {
		return first.In(zone)
	}
	return t
}

// Set holds a policy's windows. Nodes may start while one is open, or always if there are none.
type Set []parsedWindow

// maxSearchDays limits the search for the next opening. Every window opens once a week, unless a
// change of the clocks skips it.
const maxSearchDays = 22

// IsOpenAt reports whether a window is open, and a time until which that result is valid.
func (ws Set) IsOpenAt(now time.Time) (open bool, until time.Time) {
	if len(ws) == 0 {
		return true, time.Time{}
	}

	var opensNext, closesNext time.Time
	for _, w := range ws {
		year, month, today := now.In(w.zone).Date()
		for day := today - 1; day < today+maxSearchDays; day++ {
			if !w.days[time.Date(year, month, day, 12, 0, 0, 0, time.UTC).Weekday()] {
				continue
			}
			opens, closes := w.boundsOnDay(year, month, day)
			if !closes.After(opens) || !closes.After(now) {
				continue
			}
			if opens.After(now) {
				opensNext = Earlier(opensNext, opens)
				break
			}
			open = true
			closesNext = Earlier(closesNext, closes)
		}
	}

	if open {
		return true, Earlier(closesNext, opensNext)
	}
	return false, opensNext
}

// ClosesAfter returns the first time from now on at which all windows are closed. The result is
// zero if they never close.
func (ws Set) ClosesAfter(now time.Time) time.Time {
	for at := now; !at.IsZero() && at.Before(now.AddDate(0, 0, maxSearchDays)); {
		open, until := ws.IsOpenAt(at)
		if !open {
			return at
		}
		at = until
	}
	return time.Time{}
}

// Earlier returns the earlier of two times. The zero time means never.
func Earlier(a, b time.Time) time.Time {
	if a.IsZero() {
		return b
	}
	if !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

// Add adds a window to the set, or returns an Invalid error.
func (ws *Set) Add(w Window) error {
	parsed, err := w.parseWindow()
	if err != nil {
		return err
	}
	*ws = append(*ws, parsed)
	return nil
}

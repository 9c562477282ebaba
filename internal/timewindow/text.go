package timewindow

import (
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

var (
	// windowPattern captures the days, the start, the end and the time zone.
	windowPattern = regexp.MustCompile(`^(\D*)(\d[\d:]*)-([\d:]+)(?: (\S+))?$`)
	rangeDash     = regexp.MustCompile(` ?- ?`)
)

// Parse reads a window as people type it: "Mon-Fri,Sun 22:00-05:00 Europe/Zurich". [Set.Add] checks
// the times and the zone.
func Parse(text string) (Window, error) {
	match := windowPattern.FindStringSubmatch(rangeDash.ReplaceAllString(collapseSpace(text), "-"))
	if match != nil {
		if days := parseWeekdays(match[1]); days != nil || match[1] == "" {
			return Window{Days: days, Start: match[2], End: match[3], Location: match[4]}, nil
		}
	}
	return Window{}, lifecycle.Invalid.Errorf(
		"%q is not a valid window: want one such as Mon-Fri 22:00-05:00 Europe/Zurich", text)
}

// parseWeekdays reads "Mon-Fri, sunday". It returns nil if the text is malformed.
func parseWeekdays(text string) (days []time.Weekday) {
	for part := range strings.FieldsSeq(strings.ReplaceAll(text, ",", " ")) {
		first, last, isRange := strings.Cut(part, "-")
		if !isRange {
			last = first
		}
		from, to := findWeekday(first), findWeekday(last)
		if from < 0 || to < 0 {
			return nil
		}
		for day := from; day != to; day = (day + 1) % 7 {
			days = append(days, day)
		}
		days = append(days, to)
	}
	return days
}

// findWeekday returns the day whose name begins with these three or more letters, or -1.
func findWeekday(name string) time.Weekday {
	for day := time.Sunday; day <= time.Saturday; day++ {
		if len(name) >= 3 && strings.HasPrefix(strings.ToLower(day.String()), strings.ToLower(name)) {
			return day
		}
	}
	return -1
}

// String returns the window in the form that [Parse] reads, always with its time zone.
func (w Window) String() string {
	var days []string
	for _, day := range w.Days {
		days = append(days, day.String()[:3])
	}
	return strings.TrimSpace(fmt.Sprintf("%s %s-%s %s", strings.Join(days, ","), w.Start, w.End, w.zoneName()))
}

// ParseTime reads an RFC 3339 time, also with spaces, without seconds, or with UTC for Z. The zone
// is required, because a guess could be wrong by hours.
func ParseTime(text string) (time.Time, error) {
	toRFC3339 := strings.NewReplacer(" UTC", "Z", "UTC", "Z", " Z", "Z", " +", "+", " -", "-", " ", "T")
	compact := toRFC3339.Replace(strings.ToUpper(collapseSpace(text)))
	for _, layout := range []string{time.RFC3339, "2006-01-02T15:04Z07:00", "2006-01-02T15:04:05Z0700"} {
		if t, err := time.Parse(layout, compact); err == nil {
			return t, nil
		}
	}
	return time.Time{}, lifecycle.Invalid.Errorf(
		"%q is not a valid time: want a date, a time and a zone, such as 2030-01-31T18:00:00Z", text)
}

func collapseSpace(text string) string { return strings.Join(strings.Fields(text), " ") }

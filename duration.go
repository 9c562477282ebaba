package lifecycle

import (
	"encoding/json"
	"time"
)

// Duration is a [time.Duration] that JSON represents as a string, such as "30m" or "1h30m0s". All
// durations in this module's own stored and served formats have this type:
//
//	spec.BootTimeout = lifecycle.Duration(30 * time.Minute)
type Duration time.Duration

// String formats the duration like [time.Duration.String].
func (d Duration) String() string { return time.Duration(d).String() }

// MarshalJSON returns the duration as a JSON string.
func (d Duration) MarshalJSON() ([]byte, error) { return json.Marshal(d.String()) }

// UnmarshalJSON accepts a string in the syntax of [time.ParseDuration]. A number is an [Invalid]
// error, because it has no unit.
func (d *Duration) UnmarshalJSON(data []byte) error {
	if string(data) == "null" {
		return nil
	}

	var text string
	if err := json.Unmarshal(data, &text); err != nil {
		return Invalid.Errorf(`%.40s is not a duration: use a string with a unit, such as "30m"`, data)
	}
	parsed, err := time.ParseDuration(text)
	if err != nil {
		return Invalid.Errorf(`%.40q is not a duration: use a number with a unit (s, m or h), such as "30m"`, text)
	}
	*d = Duration(parsed)
	return nil
}

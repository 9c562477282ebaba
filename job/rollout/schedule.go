package rollout

import "time"

// Schedule is the expected timeline of a rollout, assuming that every host takes its expected time
// and none fails.
type Schedule struct {
	Hosts      []Slot     `json:"hosts"` // in the order in which they are started
	Waves      []WaveSlot `json:"waves"` // waves with at least one started host
	Start      time.Time  `json:"start"`
	End        time.Time  `json:"end"`                  // end of the last host, or time at which the rollout halts
	Peak       Moment     `json:"peak"`                 // the first moment with the most unavailable hosts
	NotStarted []string   `json:"notStarted,omitempty"` // hosts that are not started
	Reason     string     `json:"reason,omitempty"`     // why hosts are not started; empty if all are

	// Deferred maps the hosts that the rollout would defer to the reasons. They are not in
	// NotStarted.
	Deferred map[string]string `json:"deferred,omitempty"`
}

// Slot is the time span of one host's run. Waves are numbered from 1.
type Slot struct {
	Host  string    `json:"host"`
	Group string    `json:"group"`
	Wave  int       `json:"wave"`
	Start time.Time `json:"start"`
	End   time.Time `json:"end"`
}

// WaveSlot is the time span of a wave, from the start of its first host to the end of its last.
// Waves are numbered from 1.
type WaveSlot struct {
	Wave  int       `json:"wave"`
	Hosts int       `json:"hosts"`
	Start time.Time `json:"start"`
	End   time.Time `json:"end"`
}

// Moment is a time, and the hosts that are unavailable at that time, including those that others
// took out of service.
type Moment struct {
	Time  time.Time `json:"time"`
	Hosts []string  `json:"hosts"`
}

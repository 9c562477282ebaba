package rollout

// Schedule is the order in which a rollout would start its hosts if none fails. It has no times,
// because the duration of a host's run is unknown. A host in Hosts is therefore still deferred if
// the hosts before it take until [Policy].NotAfter.
type Schedule struct {
	Hosts      []Slot   `json:"hosts"`                // in the order in which they are started
	NotStarted []string `json:"notStarted,omitempty"` // hosts that are not started
	Reason     string   `json:"reason,omitempty"`     // why hosts are not started; empty if all are
	// SuggestedLimit is the lowest Policy.MaxUnavailable that would let another host start, or 0 if
	// that limit is not the reason.
	SuggestedLimit int `json:"suggestedLimit,omitempty"`

	// Deferred maps the hosts that the rollout would defer to the reasons. They are not in
	// NotStarted.
	Deferred map[string]string `json:"deferred,omitempty"`
}

// Slot is a host's place in a [Schedule]. Waves are numbered from 1.
type Slot struct {
	Host  string `json:"host"`
	Group string `json:"group"`
	Wave  int    `json:"wave"`
}

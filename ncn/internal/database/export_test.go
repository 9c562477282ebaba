package database

// PublishedMember is what was understood of a member's status annotation.
func PublishedMember(text string) (state, role string, location *int64, timeline int64, err error) {
	s, err := parsePatroniStatus(text)
	return s.State, s.Role, s.Location, s.Timeline, err
}

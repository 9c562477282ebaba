package kube

import "slices"

// Matches reports whether the selector matches these labels. A nil Selector matches nothing, an
// empty Selector everything (policy/v1, "selector"). An unknown operator matches nothing.
func (s *Selector) Matches(labels map[string]string) bool {
	if s == nil {
		return false
	}
	for key, want := range s.MatchLabels {
		if have, ok := labels[key]; !ok || have != want {
			return false
		}
	}
	for _, r := range s.MatchExpressions {
		if !r.matchesLabels(labels) {
			return false
		}
	}
	return true
}

func (r Requirement) matchesLabels(labels map[string]string) bool {
	have, ok := labels[r.Key]
	switch r.Operator {
	case "In":
		return ok && slices.Contains(r.Values, have)
	case "NotIn": // also matches objects without the label
		return !ok || !slices.Contains(r.Values, have)
	case "Exists":
		return ok
	case "DoesNotExist":
		return !ok
	}
	return false
}

// Package labelsel parses and evaluates Kubernetes label selectors for the fake API server.
package labelsel

import (
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/kube"
)

// Matches reports whether a label selector matches the labels. A nil selector matches nothing, and
// an empty one everything.
func Matches(s *kube.Selector, labels map[string]string) bool {
	if s == nil {
		return false
	}
	for key, want := range s.MatchLabels {
		if got, ok := labels[key]; !ok || got != want {
			return false
		}
	}
	return MatchesAll(s.MatchExpressions, labels)
}

// MatchesAll reports whether the labels meet all requirements.
func MatchesAll(expressions []kube.Requirement, labels map[string]string) bool {
	for _, r := range expressions {
		if !meetsRequirement(r, labels) {
			return false
		}
	}
	return true
}

func meetsRequirement(r kube.Requirement, labels map[string]string) bool {
	value, exists := labels[r.Key]
	isListed := exists && slices.Contains(r.Values, value)
	switch r.Operator {
	case "In":
		return isListed
	case "NotIn":
		return !isListed
	case "Exists":
		return exists
	case "DoesNotExist":
		return !exists
	}
	return true
}

// Parse parses the label selector of a query, which may be empty.
func Parse(text string) ([]kube.Requirement, error) {
	if strings.TrimSpace(text) == "" {
		return nil, nil
	}
	s, err := kube.ParseSelector(text)
	if err != nil {
		return nil, err
	}
	return s.MatchExpressions, nil
}

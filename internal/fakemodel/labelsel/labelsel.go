// Package labelsel parses and evaluates Kubernetes label selectors for the fake API server.
package labelsel

import (
	"fmt"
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
		got, ok := labels[r.Key]
		in := ok && slices.Contains(r.Values, got)
		if r.Operator == "In" && !in || r.Operator == "NotIn" && in || r.Operator == "Exists" && !ok ||
			r.Operator == "DoesNotExist" && ok {
			return false
		}
	}
	return true
}

// Parse parses a label selector in text form: "a=b,c!=d,e in (f,g),h notin (i),j,!k".
func Parse(text string) ([]kube.Requirement, error) {
	var all []kube.Requirement
	for _, part := range splitSelector(text) {
		part = strings.TrimSpace(part)
		r, err := parseRequirement(part)
		if err != nil {
			return nil, fmt.Errorf("label selector %q: %w", text, err)
		}
		all = append(all, r)
	}
	return all, nil
}

// splitSelector splits at the commas outside of parentheses.
func splitSelector(text string) []string {
	if strings.TrimSpace(text) == "" {
		return nil
	}
	var parts []string
	depth, from := 0, 0
	for i, r := range text {
		switch {
		case r == '(':
			depth++
		case r == ')':
			depth--
		case r == ',' && depth == 0:
			parts = append(parts, text[from:i])
			from = i + 1
		}
	}
	return append(parts, text[from:])
}

func parseRequirement(part string) (kube.Requirement, error) {
	r := kube.Requirement{Operator: "Exists", Key: part}
	if key, values, ok := strings.Cut(part, "("); ok {
		words := strings.Fields(key)
		list, closed := strings.CutSuffix(strings.TrimSpace(values), ")")
		if len(words) != 2 || !closed || words[1] != "in" && words[1] != "notin" {
			return r, fmt.Errorf("cannot read %q", part)
		}
		r.Key, r.Operator = words[0], map[string]string{"in": "In", "notin": "NotIn"}[words[1]]
		for _, v := range strings.Split(list, ",") {
			r.Values = append(r.Values, strings.TrimSpace(v))
		}
	} else if key, value, ok := strings.Cut(part, "!="); ok {
		r = kube.Requirement{Key: key, Operator: "NotIn", Values: []string{value}}
	} else if key, value, ok := strings.Cut(part, "="); ok {
		r = kube.Requirement{Key: key, Operator: "In", Values: []string{strings.TrimPrefix(value, "=")}}
	} else if key, ok := strings.CutPrefix(part, "!"); ok {
		r = kube.Requirement{Key: key, Operator: "DoesNotExist"}
	}
	r.Key = strings.TrimSpace(r.Key)
	for i, v := range r.Values {
		r.Values[i] = strings.TrimSpace(v)
	}
	if r.Key == "" || strings.ContainsAny(r.Key, " ()=!,") {
		return r, fmt.Errorf("cannot read %q", part)
	}
	return r, nil
}

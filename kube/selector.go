package kube

import (
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// The syntax of labels and selectors (Kubernetes concepts, "Labels and Selectors").
const (
	dnsLabel   = `[a-z0-9](?:[-a-z0-9]*[a-z0-9])?`
	labelName  = `[[:alnum:]](?:[-\w.]{0,61}[[:alnum:]])?`
	labelKey   = `(?:` + dnsLabel + `(?:\.` + dnsLabel + `)*/)?` + labelName
	labelValue = `\s*(?:` + labelName + `)?\s*`
)

// requirementPattern captures: negation, key, comparison, value, set operator, values, comma.
var requirementPattern = regexp.MustCompile(`^\s*(!?)\s*(` + labelKey + `)` +
	`(?:\s*(==?|!=)(` + labelValue + `)|\s+(in|notin)\s*\((` + labelValue + `(?:,` + labelValue + `)*)\))?\s*(,|$)`)

// selectorOperators maps the operators of the text form to those of a [Requirement].
var selectorOperators = map[string]string{
	"": "Exists", "!": "DoesNotExist", "=": "In", "==": "In", "in": "In", "!=": "NotIn", "notin": "NotIn",
}

// ParseSelector parses a label selector in kubectl's syntax, such as "a=b,c!=d,e in (f,g),h notin
// (i),j,!k". An empty selector and the operators < and > are Invalid.
func ParseSelector(text string) (*Selector, error) {
	s := &Selector{}
	for rest := text; ; {
		m := requirementPattern.FindStringSubmatch(rest)
		negatesComparison := m != nil && m[1] != "" && m[3]+m[5] != "" // such as "!a=b"
		if m == nil || negatesComparison {
			return nil, lifecycle.Invalid.Errorf("invalid label selector %.200q: specify one such as app=backup", text)
		}

		negation, key, comma := m[1], m[2], m[7]
		operator, values := m[3]+m[5], m[4]+m[6] // either the comparison or the set has matched
		r := Requirement{Key: key, Operator: selectorOperators[negation+operator]}
		if operator != "" {
			for value := range strings.SplitSeq(values, ",") {
				r.Values = append(r.Values, strings.TrimSpace(value))
			}
		}
		s.MatchExpressions = append(s.MatchExpressions, r)
		if comma == "" {
			return s, nil
		}
		rest = rest[len(m[0]):]
	}
}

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

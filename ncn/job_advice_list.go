package ncn

import (
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/job"
)

// This file has the helpers that combine, mark and filter advice.

// adviceList joins lists of advice, keeping the recommended steps of all lists ahead of the
// alternatives.
type adviceList struct{ recommended, alternatives []job.Advice }

func (l *adviceList) add(list ...job.Advice) {
	i := slices.IndexFunc(list, func(a job.Advice) bool { return a.Alternative })
	if i < 0 {
		i = len(list)
	}
	l.recommended = append(l.recommended, list[:i]...)
	l.alternatives = append(l.alternatives, list[i:]...)
}

// demote turns each recommended step with the given remedy into a separate alternative.
func (l *adviceList) demote(remedy job.Remedy) {
	steps := l.recommended
	l.recommended = nil
	for _, a := range steps {
		a.Alternative = a.Remedy == remedy
		l.add(a)
	}
}

func (l *adviceList) list() []job.Advice { return slices.Concat(l.recommended, l.alternatives) }

func asAlternative(a job.Advice) job.Advice {
	a.Alternative = true
	return a
}

// asAlternatives marks a sequence of steps as one alternative, by marking its first step.
func asAlternatives(steps []job.Advice) []job.Advice {
	if len(steps) > 0 {
		steps[0].Alternative = true
	}
	return steps
}

// asConditional marks advice whose reason states a condition.
func asConditional(a job.Advice) job.Advice {
	a.Conditional = true
	return a
}

// withCondition adds a condition to the reason of advice.
func withCondition(a job.Advice, condition string) job.Advice {
	a.Reason = joinReasons(a.Reason, condition)
	return asConditional(a)
}

func joinReasons(parts ...string) string {
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), "; ")
}

// afterFailure makes each recommended request conditional, because it could fail for the same
// reason as the job.
func afterFailure(list []job.Advice) []job.Advice {
	for i, a := range list {
		if a.Spec != nil && !a.Alternative {
			list[i] = withCondition(a, "correct the cause of the failure first")
		}
	}
	return list
}

func withoutContinue(list []job.Advice) []job.Advice {
	return slices.DeleteFunc(slices.Clone(list), func(a job.Advice) bool { return a.Remedy == job.RemedyContinue })
}

func hasRemedy(list []job.Advice, remedy job.Remedy) bool {
	return slices.ContainsFunc(list, func(a job.Advice) bool { return a.Remedy == remedy })
}

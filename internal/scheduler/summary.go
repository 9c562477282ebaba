package scheduler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// The hosts that run the post-upgrades of package ncn.
const (
	PostStorage    = "post-storage"
	PostKubernetes = "post-kubernetes"
)

// IsNode reports whether a host is a node, rather than work that runs once for the whole job.
func IsNode(host string) bool {
	return !rollout.IsJobPhase(host) && host != PostStorage && host != PostKubernetes
}

func (c *coordinator) recordEnd(ctx context.Context, state lifecycle.State, cause error) {
	rec := journal.Record{Type: journal.RecordEnd, State: state, Message: c.state.formatSummary()}
	if cause != nil {
		rec.Kind = lifecycle.KindOf(cause)
		rec.Message = cause.Error()
	}
	c.appendRecordOrStop(ctx, rec)
}

// finalError returns the error of a rollout that has ended.
func (c *coordinator) finalError(state lifecycle.State) error {
	switch state {
	case lifecycle.StateDone:
		return nil
	case lifecycle.StateDeferred:
		return &lifecycle.Error{Kind: lifecycle.Deferred, Err: c.newEndError(c.state.formatSummary())}
	case lifecycle.StateCanceled:
		text := fmt.Sprintf("canceled %s; %s", c.state.Canceled, c.state.formatSummary())
		return &lifecycle.Error{Kind: lifecycle.Canceled, Err: c.newEndError(text)}
	default:
		text := c.state.formatSummary()
		hasOnlyHostFailed := len(c.state.Hosts) == 1 && c.rules.haltReason(&c.state) != ""
		if c.state.Halted != "" && !hasOnlyHostFailed {
			text += "; halted: " + c.state.Halted
		}
		return &lifecycle.Error{Kind: c.state.KindOfFailure(c.firstHostErrorKind()), Err: c.newEndError(text)}
	}
}

// newEndError returns the rollout's EndError. It prefers this process's original errors to the
// recorded ones, because they also contain the error types that are not durable.
func (c *coordinator) newEndError(message string) *rollout.EndError {
	e := &rollout.EndError{Message: message}
	for i := range c.state.Hosts {
		if recorded := c.state.Hosts[i].Err(); recorded != nil {
			e.Hosts = append(e.Hosts, cmp.Or(c.failures[i], recorded))
		}
	}
	return e
}

// Err returns the recorded error of a host that has failed, or was refused or deferred, or nil.
func (h *HostState) Err() error {
	if h.Kind == "" {
		return nil
	}
	cause := journal.Record{Kind: h.Kind, Message: h.Message, Causes: h.Causes}.Err()
	state := cmp.Or(h.State, lifecycle.StateFailed)
	if h.isDeferred() {
		state = lifecycle.StateDeferred
	}
	return lifecycle.Wrap(&lifecycle.StateError{Run: h.Run, IsHostRun: true, State: state, Err: cause}, h.Host)
}

// firstHostErrorKind returns the kind of the first host's failure, or [lifecycle.Precondition] when
// no host failed.
func (c *coordinator) firstHostErrorKind() lifecycle.Kind {
	for i := range c.state.Hosts {
		h := &c.state.Hosts[i]
		if h.Outcome == lifecycle.OutcomeFailed && h.Kind != "" && h.Kind != lifecycle.Canceled {
			return h.Kind
		}
	}
	return lifecycle.Precondition
}

// hostMessages collects a message for each of several hosts. Hosts with the same message, such as a
// closed window, share one entry.
type hostMessages struct {
	order []string
	hosts map[string][]string // by message
}

func (m *hostMessages) add(host, message string) {
	if m.hosts == nil {
		m.hosts = map[string][]string{}
	}
	message = strings.TrimPrefix(message, host+": ")
	if m.hosts[message] == nil {
		m.order = append(m.order, message)
	}
	m.hosts[message] = append(m.hosts[message], host)
}

func (m *hostMessages) addTo(list *nameList) {
	for _, message := range m.order {
		if hosts := m.hosts[message]; len(hosts) > 1 {
			list.addName(fmt.Sprintf("%s and %d more: %s", hosts[0], len(hosts)-1, message))
		} else {
			list.addName(lifecycle.Wrap(errors.New(message), hosts[0]).Error())
		}
	}
}

// listFailures describes the failures, and then the deferrals.
func (s *State) listFailures() (list nameList) {
	var failed, deferred hostMessages
	for i := range s.Hosts {
		switch h := &s.Hosts[i]; {
		case h.Outcome == lifecycle.OutcomeFailed:
			failed.add(h.Host, h.Message)
		case h.isDeferred():
			deferred.add(h.Host, h.Message)
		}
	}
	failed.addTo(&list)
	deferred.addTo(&list)
	return list
}

// formatSummary describes the first failures and deferrals, and counts the nodes by outcome.
func (s *State) formatSummary() string {
	const canceled, left lifecycle.Outcome = "canceled", "left" // only in the summary
	counts := map[lifecycle.Outcome]int{}
	for i := range s.Hosts {
		h := &s.Hosts[i]
		switch {
		case !IsNode(h.Host):
		case h.State == lifecycle.StateCanceled && s.Canceled != "": // else only its run was canceled
			counts[canceled]++
		case h.Idle:
			counts[lifecycle.OutcomeSkipped]++
		default:
			counts[cmp.Or(h.Outcome, left)]++
		}
	}

	var parts []string
	for _, outcome := range []lifecycle.Outcome{
		lifecycle.OutcomeDone, lifecycle.OutcomeFailed, canceled, lifecycle.OutcomeDeferred,
		lifecycle.OutcomeSkipped, left,
	} {
		if n := counts[outcome]; n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, outcome))
		}
	}
	text := "hosts: " + strings.Join(parts, ", ")

	failures := s.listFailures()
	switch {
	case failures.count == 0:
		return text
	case len(s.Hosts) == 1:
		return failures.String()
	}
	return failures.String() + "; " + text
}

// describeHostsLeftBehind returns the errors of [Rollout.CheckLeftBehind], or "".
func (c *coordinator) describeHostsLeftBehind(ctx context.Context) string {
	if c.rollout.CheckLeftBehind == nil {
		return ""
	}

	var problems hostMessages
	for i := range c.state.Hosts {
		h := &c.state.Hosts[i]
		if h.Attempts == 0 || h.Outcome == lifecycle.OutcomeDone || h.isDeferred() {
			continue
		}
		err := guard.Call("CheckLeftBehind", func() error {
			return c.rollout.CheckLeftBehind(ctx, h.Host, append(slices.Clone(h.EarlierRuns), h.Run))
		})
		if err != nil {
			problems.add(h.Host, err.Error())
		}
	}

	var list nameList
	problems.addTo(&list)
	return list.String()
}

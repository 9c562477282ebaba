package job

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/scheduler"
)

// Advice is one action that an operator can take on a job. A program presents it in its own form,
// such as a command line or a button. A list of advice starts with the steps of the recommended
// procedure, in order, followed by the alternatives.
//
// The Reason of a cancel or of a conditional continue is a clause that can precede an instruction,
// such as "after fixing the cause" or "to end the job".
type Advice struct {
	Remedy Remedy `json:"remedy"`
	Host   string `json:"host,omitempty"`   // empty for the whole job
	Step   string `json:"step,omitempty"`   // for RemedyCheck: the ID of the failed step, if any
	Reason string `json:"reason,omitempty"` // what to check, or when the remedy applies
	Run    string `json:"run,omitempty"`    // for RemedyReadRun
	Job    string `json:"job,omitempty"`    // the job to continue, cancel or show, if it is another one
	// Alternative marks the first step of an alternative procedure, which extends to the next
	// Alternative. An alternative may lose data or undo a decision, so only an operator should
	// choose it.
	Alternative bool `json:"alternative,omitempty"`
	// Conditional is true if Reason states a condition or a purpose, which an operator has to
	// confirm before this step. The step may fail or do harm otherwise.
	Conditional bool `json:"conditional,omitempty"`
	// Options are the settings of RemedySetOption: see [lifecycle.OptionError].
	Options []string `json:"options,omitempty"`
	// Kind and Spec are the request for RemedySubmit and RemedyUpdate. Spec may contain parameters
	// of this job.
	Kind string          `json:"kind,omitempty"`
	Spec json.RawMessage `json:"spec,omitempty"`
}

// Remedy is the type of an [Advice].
type Remedy string

// The remedies.
const (
	RemedyCheck        Remedy = "check"         // check what Reason says
	RemedyDetail       Remedy = "detail"        // [WithSteps] has more advice for the host or job
	RemedySetOption    Remedy = "set-option"    // the host's message says when to set Options
	RemedyReadRun      Remedy = "read-run"      // read the records of Run
	RemedyContinue     Remedy = "continue"      // call [Service.Continue], and run the job
	RemedySkip         Remedy = "skip"          // call [Service.Skip] with Host and Reason, then continue
	RemedyCancel       Remedy = "cancel"        // call [Service.Cancel], and run the job if it is open
	RemedyHandOver     Remedy = "hand-over"     // continue on Host, or any other node: see [Status].NeedsHandover
	RemedyOtherProgram Remedy = "other-program" // continue with a program that has what Reason names
	RemedySubmit       Remedy = "submit"        // submit Spec as a new job: with a new ID, or [Confirmed]
	RemedyUpdate       Remedy = "update"        // give Spec to [Service.Update], and run the job
)

// SubmitAdvice returns the advice to submit a spec. host and reason may be empty.
func SubmitAdvice(spec Spec, host, reason string) Advice {
	if spec == nil {
		return Advice{Remedy: RemedyCheck, Host: host, Reason: "the spec is nil"}
	}
	text, err := encodeJSON(spec)
	if err != nil {
		return Advice{Remedy: RemedyCheck, Host: host, Reason: err.Error()}
	}
	return Advice{Remedy: RemedySubmit, Host: host, Reason: reason, Kind: spec.JobKind(), Spec: text}
}

const (
	maxAdvisedHosts = 3
	adviceTimeout   = time.Minute
)

// adviseBriefly returns the advice of [WithOverview].
func (s *Service) adviseBriefly(status Status) (all []Advice) {
	for _, h := range status.Hosts {
		if h.State.IsFailure() && h.State != HostCanceled && len(all) < maxAdvisedHosts {
			all = append(all, Advice{Remedy: RemedyDetail, Host: h.Name})
		}
	}
	hasFailedSoak := slices.ContainsFunc(status.Hosts, func(h HostStatus) bool { return h.FailedSoak != "" })
	mayHaveFailedSoak := status.Halted != "" && status.Policy.Waves.Soak > 0 && !hasFailedSoak
	if mayHaveFailedSoak && all == nil {
		all = append(all, Advice{Remedy: RemedyDetail}) // an overview has little time to check the hosts
	}
	all = append(all, adviseOptions(status)...)
	all = append(all, s.adviseHowToContinue(status)...)

	isPaused := status.Paused != "" || status.hasHostInState(HostHeld)
	isInProgress := status.State == lifecycle.StateOpen && !isPaused && status.Activity != ActivityInterrupted
	return slices.DeleteFunc(all, func(a Advice) bool { return isInProgress && a.Remedy == RemedyContinue })
}

// adviseFully returns the advice of [WithSteps].
func (s *Service) adviseFully(ctx context.Context, status Status) []Advice {
	status.Advice = slices.Concat(adviseOptions(status), adviseOnFailedHosts(status), s.adviseHowToContinue(status))
	return s.addAdviceOfKind(ctx, status, WithSteps)
}

// addAdviceOfKind returns status.Advice, extended by the job's kind.
func (s *Service) addAdviceOfKind(ctx context.Context, status Status, detail Detail) []Advice {
	kind, err := s.findKind(status.Kind)
	if err != nil {
		return status.Advice // this program does not support the kind
	}

	ctx, cancel := context.WithTimeout(ctx, adviceTimeout)
	defer cancel()
	return kind.advise(ctx, status, detail)
}

// adviseOptions returns advice for each distinct set of options named in the hosts' errors.
func adviseOptions(status Status) (all []Advice) {
	for _, h := range status.Hosts {
		wanted, ok := errors.AsType[*lifecycle.OptionError](h.Err())
		if ok && !slices.ContainsFunc(all, func(a Advice) bool { return slices.Equal(a.Options, wanted.Options) }) {
			all = append(all, Advice{Remedy: RemedySetOption, Options: wanted.Options})
		}
	}
	return all
}

// adviseOnFailedHosts returns each distinct help text of the failed steps, followed by advice to
// read the first few failed runs.
func adviseOnFailedHosts(status Status) []Advice {
	var checks, runs []Advice
	for _, h := range status.Hosts {
		for _, step := range h.Steps {
			check := Advice{Remedy: RemedyCheck, Step: step.ID, Reason: step.Help}
			isNew := !slices.ContainsFunc(checks, func(a Advice) bool { return a.Reason == step.Help })
			if step.Outcome == lifecycle.OutcomeFailed && step.Help != "" && isNew {
				checks = append(checks, check)
			}
		}
		if h.State.IsFailure() && len(h.Steps) > 0 && len(runs) < maxAdvisedHosts {
			runs = append(runs, Advice{Remedy: RemedyReadRun, Host: h.Name, Run: h.Run})
		}
	}
	return append(checks, runs...)
}

// adviseHowToContinue returns advice on how, and with which program, to continue the job. It does
// no I/O.
func (s *Service) adviseHowToContinue(status Status) []Advice {
	if status.State == lifecycle.StateDone {
		return nil
	}

	recorded := scheduler.Status{Job: status.recordedJob()}
	recorded.Run = status.ID
	_, err := s.restoreRunnableRollout(recorded)
	switch {
	case err != nil:
		return []Advice{{Remedy: RemedyOtherProgram, Reason: lifecycle.CauseText(err)}}
	case status.NeedsHandover:
		return []Advice{{Remedy: RemedyHandOver}}
	case status.State == lifecycle.StateOpen && status.Canceled != "":
		return []Advice{{Remedy: RemedyContinue, Reason: "the job is canceling and has to end first"}}
	case status.State == lifecycle.StateOpen:
		return []Advice{{Remedy: RemedyContinue}}
	case status.isTooLateToContinue(s.runConfig().Now()):
		return []Advice{{Remedy: RemedyCheck, Reason: "the job's deadline has passed; submit a new job for the rest"}}
	case status.Canceled != "":
		hasUnfinishedHost := slices.ContainsFunc(status.Hosts, func(h HostStatus) bool { return h.State.IsFailure() })
		const reason = "to resume the canceled job on all its nodes"
		return []Advice{{Remedy: RemedyContinue, Reason: reason, Conditional: true, Alternative: !hasUnfinishedHost}}
	}
	return []Advice{{Remedy: RemedyContinue, Reason: "after fixing the cause", Conditional: true}}
}

// isTooLateToContinue reports whether a continued job would only defer its hosts again.
func (s Status) isTooLateToContinue(now time.Time) bool {
	end := s.Policy.NotAfter
	return !end.IsZero() && !now.Before(end) && lifecycle.StateOf(s.Err()) == lifecycle.StateDeferred
}

func (s Status) recordedJob() scheduler.Job {
	return scheduler.Job{Kind: s.Kind, Args: s.Spec, Facts: s.Facts}
}

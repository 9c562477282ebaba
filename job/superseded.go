package job

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/runquery"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
)

// withoutOutdatedAdvice sets SupersededBy, and adjusts the advice to what other jobs have done on
// the job's nodes since it ended.
func (s *Service) withoutOutdatedAdvice(ctx context.Context, status Status) Status {
	if status.State == lifecycle.StateOpen {
		return status
	}

	for i, a := range status.Advice {
		if a.Remedy != RemedyDetail || a.Job != "" || a.Host == "" {
			continue
		}
		if id, _ := s.findJobOfHost(ctx, a.Host); id != status.ID { // the name selects another job
			status.Advice[i].Host = ""
		}
	}
	status.Advice = slices.CompactFunc(status.Advice, func(a, b Advice) bool {
		return a.Remedy == RemedyDetail && b.Remedy == RemedyDetail && a.Job == b.Job && a.Host == b.Host
	})

	status.SupersededBy = s.findSupersedingJob(ctx, status)
	continuesJob := func(a Advice) bool {
		isOwn := cmp.Or(a.Job, status.ID) == status.ID
		return isOwn && slices.Contains([]Remedy{RemedyContinue, RemedyUpdate, RemedySkip}, a.Remedy)
	}
	if status.SupersededBy != "" && slices.ContainsFunc(status.Advice, continuesJob) {
		reason := "the job's remaining nodes have been restarted since; see job " + status.SupersededBy
		status.Advice = slices.DeleteFunc(status.Advice, continuesJob)
		status.Advice = append(status.Advice, Advice{Remedy: RemedyCheck, Reason: reason})
	}
	return status
}

// findSupersedingJob returns the value of [Status].SupersededBy.
func (s *Service) findSupersedingJob(ctx context.Context, status Status) (id string) {
	isChecked := map[string]bool{}
	for _, h := range status.Hosts {
		if h.State == HostDone || h.State == HostSkipped {
			continue
		}
		if id = s.findLaterRestart(ctx, status, h.Name); id == "" {
			return ""
		}
		if isChecked[id] {
			continue
		}
		if later, err := s.getStatus(ctx, id); err != nil || !later.includesWorkOf(status) {
			return ""
		}
		isChecked[id] = true
	}
	return id
}

// includesWorkOf reports whether the job's request has every setting of the earlier request, apart
// from the hosts and the policy. For example, a plain reboot does not install an earlier update.
func (s Status) includesWorkOf(earlier Status) bool {
	var wanted, given map[string]json.RawMessage
	err := cmp.Or(json.Unmarshal(earlier.Spec, &wanted), json.Unmarshal(s.Spec, &given))
	if err != nil || s.Kind != earlier.Kind {
		return false
	}

	delete(wanted, "hosts")
	delete(wanted, "policy")
	for field, value := range wanted {
		if !bytes.Equal(value, given[field]) {
			return false
		}
	}
	return true
}

// findLaterRestart returns a job that has disrupted host and returned it to service after the given
// job ended, or "" if none is known.
func (s *Service) findLaterRestart(ctx context.Context, ended Status, host string) string {
	heads, _ := s.journal.Find(ctx, runquery.Changes(host)) // without evidence, the advice stays
	returnsHost := func(step journal.StepStatus) bool { return stepid.IsReturn(step.ID) }
	for _, head := range heads {
		if head.State != lifecycle.StateDone || head.Began.Before(ended.Updated) {
			continue
		}
		records, _ := s.journal.Records(ctx, head.Run)
		id, belongsToJob := journal.JobOfRun(head.Run, host)
		hasReturned := slices.ContainsFunc(journal.StatusOf(records).Steps, returnsHost)
		if belongsToJob && hasBegunDisruption(records) && hasReturned {
			return id
		}
	}
	return ""
}

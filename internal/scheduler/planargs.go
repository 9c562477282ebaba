package scheduler

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// planKindOfJob returns the plan kind of a rollout's own run, whose steps are the hosts.
func planKindOfJob(job Job) string { return journal.JobKindPrefix + cmp.Or(job.Kind, "rollout") }

// planArgs is the part of a rollout that the journal stores. A resumed rollout uses the stored
// values, not the program's.
type planArgs struct {
	Policy rollout.Policy `json:"policy"`
	Hosts  []string       `json:"hosts"`
	Groups []string       `json:"groups,omitempty"` // by host; empty when all are in one group
	Job    Job            `json:"job,omitzero"`

	CanaryPerGroup bool `json:"canaryPerGroup,omitempty"`
}

// buildPlanArgs checks the rollout and sorts its hosts into the order of their start.
func (r *Rollout) buildPlanArgs() (planArgs, error) {
	args := planArgs{Policy: r.Policy, Hosts: slices.Clone(r.Hosts), Job: r.Job}
	if err := r.checkHosts(); err != nil {
		return args, err
	}
	if err := r.Policy.Check(); err != nil {
		return args, err
	}
	if r.Group == nil {
		return args, nil
	}

	args.CanaryPerGroup = r.CanaryPerGroup && r.Policy.Canary > 0
	order := map[string]int{}
	groups := make(map[string]string, len(args.Hosts))
	for _, host := range args.Hosts {
		group := host
		if !rollout.IsJobPhase(host) {
			group = r.Group(host)
		}
		groups[host] = group
		if order[group] == 0 {
			order[group] = len(order) + 1
		}
	}

	if args.Policy.Serial {
		slices.SortStableFunc(args.Hosts, func(x, y string) int { return order[groups[x]] - order[groups[y]] })
	}
	for _, host := range args.Hosts {
		args.Groups = append(args.Groups, groups[host])
	}
	return args, nil
}

// checkHosts checks that there are hosts, and that each name yields a valid and unique run ID.
func (r *Rollout) checkHosts() error {
	if len(r.Hosts) == 0 {
		return lifecycle.Invalid.Errorf("no nodes are selected: name at least one; an empty selection never means all")
	}

	seen := make(map[string]bool, len(r.Hosts))
	for i, h := range r.Hosts {
		isMisplacedFirst := h == rollout.BeforeJob && i > 0
		isMisplacedLast := h == rollout.AfterJob && i < len(r.Hosts)-1
		if isMisplacedFirst || isMisplacedLast {
			return lifecycle.Invalid.Errorf("the host name %s is reserved: rename the host", h)
		}
		if h == "" || seen[h] {
			return lifecycle.Invalid.Errorf("Rollout.Hosts has a duplicate or empty name: %q", h)
		}
		seen[h] = true

		if r.Replan != nil && strings.Contains(h, "_") {
			return lifecycle.Invalid.Errorf("the host %q has an underscore, which Rollout.Replan forbids; rename it", h)
		}
		if err := lifecycle.CheckRunID(rollout.RunID(r.ID, h)); err != nil {
			return err
		}
	}
	return nil
}

// toPlanRecord returns the journal's plan record for the rollout.
func (a planArgs) toPlanRecord(id string) (*journal.PlanRecord, error) {
	text, err := json.Marshal(a)
	if err != nil {
		return nil, lifecycle.Invalid.Errorf("the policy cannot be written as JSON: %w", err)
	}

	p := &journal.PlanRecord{Kind: planKindOfJob(a.Job), Target: "rollout-" + id, Args: text}
	for _, h := range a.Hosts {
		p.Steps = append(p.Steps, journal.StepRecord{ID: h, Effect: lifecycle.Idempotent})
	}
	return p, nil
}

func (a planArgs) initialState() State {
	s := State{Hosts: make([]HostState, len(a.Hosts)), canaryPerGroup: a.CanaryPerGroup}
	for i, h := range a.Hosts {
		s.Hosts[i].Host = h
		if len(a.Groups) > 0 {
			s.Hosts[i].Group = a.Groups[i]
		}
	}
	return s
}

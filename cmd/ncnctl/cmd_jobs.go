package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

type jobsCmd struct {
	Open  bool              `help:"Only unfinished jobs."`
	Kind  string            `help:"Only this kind: ncn, crus, maintenance, or an operation such as rebuild."`
	Node  string            `placeholder:"NODE" help:"Only jobs that include this node."`
	Label map[string]string `placeholder:"KEY=VALUE" help:"Only jobs with this label. May be repeated."`
	Limit int               `default:"20" help:"Maximum number of jobs; 0 means all."`
}

// Run lists the jobs. If a job cannot be read, Run lists the others and then returns an error.
func (c *jobsCmd) Run(ctx context.Context, a *app, jobs *job.Service) error {
	list, listErr := c.listJobs(ctx, jobs)
	if lower := strings.ToLower(c.Node); len(list) == 0 && lower != c.Node { // only Slurm's names have capitals
		c.Node = lower
		list, listErr = c.listJobs(ctx, jobs)
	}
	if len(list) == 0 && listErr == nil {
		listErr = c.checkKindExists(ctx, jobs)
	}
	if len(list) == 0 && listErr != nil {
		return listErr
	}

	advice.CheckSoaks(ctx, jobs, list)

	// Copy the list, so that an empty one is encoded as [] rather than null.
	data := map[string]any{"cluster": a.site.File.Cluster, "jobs": append([]job.Status{}, list...)}
	err := a.printInOutputFormat(data, func() {
		if len(list) == 0 {
			a.stderr.printf("no jobs")
			return
		}
		a.printJobTable(list)
	})
	if err != nil {
		return err
	}
	return listErr
}

func (a *app) printJobTable(list []job.Status) {
	rows := [][]string{{"JOB", "KIND", "STATE", "AGE", "STARTED", "ACTOR", "OWNER", "LABELS", "PROGRESS", "NODES"}}
	for _, j := range list {
		var labels []string
		for _, key := range slices.Sorted(maps.Keys(j.Labels)) {
			labels = append(labels, key+"="+j.Labels[key])
		}
		nodes := summarizeJobNodes(j)
		if a.isWide() {
			nodes = strings.Join(jobHostNames(j), ",")
		}
		rows = append(rows, []string{
			j.ID, j.Operation, j.DisplayState, formatAge(j.Began), formatTime(j.Began), j.Actor, j.Owner,
			strings.Join(labels, ","), formatHostStateCounts(j), nodes,
		})
	}
	a.printListing(rows, "STARTED", "ACTOR", "OWNER", "LABELS", "PROGRESS")
}

// summarizeJobNodes returns a text such as "worker1 +2 (1 done, 2 waiting)". It omits the counts if
// they would only repeat the state of the job.
func summarizeJobNodes(j job.Status) string {
	var text string
	if names := jobNodeNames(j); len(names) == 1 {
		text = names[0]
	} else if len(names) > 1 {
		text = fmt.Sprintf("%s +%d", names[0], len(names)-1)
	}

	state := j.DisplayState
	if slices.ContainsFunc(j.Hosts, func(h job.HostStatus) bool { return h.DisplayState != state }) {
		return joinNonEmpty(" ", text, "("+formatHostStateCounts(j)+")")
	}
	return text
}

// checkKindExists rejects a mistyped --kind. The journal may have kinds that other programs define.
func (c *jobsCmd) checkKindExists(ctx context.Context, jobs *job.Service) error {
	isBuiltIn := slices.Contains([]string{"", "ncn", "crus", "maintenance"}, c.Kind)
	if isBuiltIn || slices.Contains(ncn.Ops(), ncn.Op(c.Kind)) {
		return nil
	}
	found, err := jobs.List(ctx, job.Filter{Kind: c.Kind, Limit: 1})
	if err != nil || len(found) > 0 {
		return err
	}
	return lifecycle.Invalid.Errorf("unknown --kind %q; use ncn, crus, maintenance or one of %v", c.Kind, ncn.Ops())
}

func (c *jobsCmd) listJobs(ctx context.Context, jobs *job.Service) ([]job.Status, error) {
	filter := job.Filter{Kind: c.Kind, Host: c.Node, Open: c.Open, Labels: c.Label, Limit: c.Limit}
	if !slices.Contains(ncn.Ops(), ncn.Op(c.Kind)) {
		return jobs.List(ctx, filter)
	}

	// The service cannot filter by operation, so list all node jobs and apply the limit here.
	filter.Kind = ncn.Spec{}.JobKind()
	filter.Limit = 0
	list, err := jobs.List(ctx, filter)
	list = slices.DeleteFunc(list, func(j job.Status) bool { return j.Operation != c.Kind })
	if c.Limit > 0 {
		list = list[:min(len(list), c.Limit)]
	}
	return list, err
}

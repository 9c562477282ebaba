package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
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
	if len(list) == 0 && listErr != nil {
		return listErr
	}
	err := a.printInOutputFormat(map[string]any{
		"cluster": a.site.File.Cluster, "jobs": append([]job.Status{}, list...),
	}, func() {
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
			j.ID, j.Operation, labelJobState(j), formatAge(j.Began), formatTime(j.Began), j.Actor, j.Owner,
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
	state := labelJobState(j)
	if slices.ContainsFunc(j.Hosts, func(h job.HostStatus) bool { return labelHost(j, h) != state }) {
		return joinNonEmpty(" ", text, "("+formatHostStateCounts(j)+")")
	}
	return text
}

func (c *jobsCmd) listJobs(ctx context.Context, jobs *job.Service) ([]job.Status, error) {
	filter := job.Filter{Kind: c.Kind, Host: c.Node, Open: c.Open, Labels: c.Label, Limit: c.Limit}
	if !slices.Contains(ncn.Ops(), ncn.Op(c.Kind)) {
		return jobs.List(ctx, filter)
	}
	filter.Kind, filter.Limit = ncn.Spec{}.JobKind(), 0
	list, err := jobs.List(ctx, filter)
	list = slices.DeleteFunc(list, func(j job.Status) bool { return j.Operation != c.Kind })
	if c.Limit > 0 {
		list = list[:min(len(list), c.Limit)]
	}
	return list, err
}

type serveCmd struct{}

// Help says what stops the server.
func (*serveCmd) Help() string {
	return "Ctrl-C or a closed pipe (| head) stops the server. " +
		"A reboot or reinstall that is already under way will complete first. Jobs are not paused, " +
		"so they resume when a server starts again.\n\nIf the site file sets installer.netboot, " +
		"this command also runs the boot server."
}

// Run runs all jobs, including those that other programs made, until the user stops the program.
func (*serveCmd) Run(ctx context.Context, a *app, s *site.Site, jobs *job.Service) error {
	p := a.startProgressDisplay(ctx, jobs)
	defer p.close()
	a.stderr.printf("running the jobs of %s; Ctrl-C stops this server", s.File.Cluster)
	ctx, end := context.WithCancel(ctx)
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return s.ServeNetboot(ctx) })
	err := jobs.With(lifecycle.WithObserver(p.handleEvent)).Serve(ctx)
	if a.isSignaled.Load() && ctx.Err() != nil {
		a.printStatesOfOpenJobs(ctx, jobs)
	}
	end()
	return cmp.Or(group.Wait(), err)
}

package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

// jobsCmd has the commands about jobs. A job is a rollout that a server of jobs drives. The commands that show jobs or send
// requests to them also take the IDs of other rollouts.
type jobsCmd struct {
	Create  jobsCreateCmd  `cmd:"" help:"Create a job. It runs in ncnctl jobs serve."`
	List    jobsListCmd    `cmd:"" help:"List the jobs, oldest first."`
	Show    jobsShowCmd    `cmd:"" help:"Show the state of a job: its hosts, their steps, requests, and what the job waits for."`
	Watch   jobsWatchCmd   `cmd:"" help:"Follow a job until it ends."`
	Pause   jobsPauseCmd   `cmd:"" help:"Start no further hosts. Running hosts continue."`
	Unpause jobsUnpauseCmd `cmd:"" help:"End a pause."`
	Cancel  jobsCancelCmd  `cmd:"" help:"Cancel a job. Running hosts end at their next safe point."`
	Hold    jobsHoldCmd    `cmd:"" help:"Hold hosts back: they do not start until they are unheld."`
	Unhold  jobsUnholdCmd  `cmd:"" help:"End the hold of hosts."`
	Skip    jobsSkipCmd    `cmd:"" help:"Leave hosts out of a job."`
	Retry   jobsRetryCmd   `cmd:"" help:"Reopen a failed or canceled job. Failed hosts continue at the step that failed."`
	Rerun   jobsRerunCmd   `cmd:"" help:"Create a job again, with the same hosts and policy."`
	Delete  jobsDeleteCmd  `cmd:"" help:"Cancel a job, and remove it from the list."`
	Serve   jobsServeCmd   `cmd:"" help:"Run all jobs that no other process runs, until Ctrl-C."`
}

// jobID has the argument of the commands about one job.
type jobID struct {
	ID string `arg:"" name:"job" help:"ID of the job or rollout."`
}

type jobsCreateCmd struct {
	Reboot  jobsRebootCmd  `cmd:"" help:"Reboot nodes."`
	Rebuild jobsRebuildCmd `cmd:"" help:"Rebuild nodes of one role."`
	Upgrade jobsUpgradeCmd `cmd:"" help:"Rebuild nodes of all roles with new images, in the order of an upgrade."`
	Drain   jobsDrainCmd   `cmd:"" help:"Drain workers, and leave them cordoned."`
}

// creating has the flags of the commands that create a job.
type creating struct {
	confirmingAll
	Label map[string]string `help:"Label of the job. May be repeated." placeholder:"KEY=VALUE"`
}

type jobsRebootCmd struct {
	rolling
	creating
	Drain draining `embed:"" prefix:"drain-"`
}

// Run creates the job.
func (c *jobsRebootCmd) Run(ctx context.Context, a *app) error {
	t, err := rebootTask(c.Drain)
	if err != nil {
		return failed("jobs create", err)
	}
	return c.create(ctx, a, &c.rolling, t)
}

type jobsRebuildCmd struct {
	rebuilds
	creating
}

// Run creates the job.
func (c *jobsRebuildCmd) Run(ctx context.Context, a *app) error {
	t, err := c.task(a)
	if err != nil {
		return failed("jobs create", err)
	}
	return c.create(ctx, a, &c.rolling, t)
}

type jobsDrainCmd struct {
	rolling
	creating
	Drain draining `embed:"" prefix:"drain-"`
}

// Run creates the job.
func (c *jobsDrainCmd) Run(ctx context.Context, a *app) error {
	args, err := c.Drain.args()
	if err != nil {
		return failed("jobs create", err)
	}
	return c.create(ctx, a, &c.rolling, task{name: "Drain", verb: ncn.Drain, opts: []ncn.Option{ncn.Draining(args)}, means: evicted("each", &args)})
}

// create asks the user to confirm all hosts, and writes the job to the journal.
func (c *creating) create(ctx context.Context, a *app, on *rolling, t task) error {
	what := "create a job"
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	r, err := c.confirmed(ctx, a, s, on, t)
	if err != nil {
		return failed(what, err)
	}
	job := r.Job
	job.Labels = maps.Clone(c.Label)
	setOutFile(&job, on.OutFile)
	id, err := a.jobs(s, nil).Create(ctx, job)
	return a.created(id, failed(what, err))
}

// created prints the ID of a new job. If err is not nil, created returns err.
func (a *app) created(id string, err error) error {
	if err != nil {
		return err
	}
	a.say("the job runs in ncnctl jobs serve, here or elsewhere; to follow it: %s", a.command("jobs", "watch", id))
	if a.Output != "table" {
		return a.data(map[string]string{"job": id})
	}
	_, err = fmt.Fprintln(a.stdout, id)
	return err
}

type jobsListCmd struct {
	State []string          `help:"Only jobs in this state: open, done, failed or canceled. May be repeated."`
	Kind  string            `help:"Only jobs of this kind: reboot, rebuild, drain, upgrade, crus or maintenance." placeholder:"KIND"`
	Host  string            `help:"Only jobs with this host." placeholder:"NAME"`
	Label map[string]string `help:"Only jobs with this label. May be repeated." placeholder:"KEY=VALUE"`
}

func (c *jobsListCmd) match(j rollout.Status) bool {
	for key, value := range c.Label {
		if j.Job.Labels[key] != value {
			return false
		}
	}
	return (len(c.State) == 0 || slices.Contains(c.State, string(j.State))) &&
		(c.Kind == "" || j.Job.Kind == c.Kind || j.Job.Kind == "ncn."+c.Kind || j.Job.Kind == site.OrderKind+c.Kind) &&
		(c.Host == "" || slices.ContainsFunc(j.Hosts.Hosts, func(h rollout.HostState) bool { return h.Host == c.Host }))
}

// jobSummary is an entry in the list of jobs.
type jobSummary struct {
	Job     string            `json:"job"`
	Kind    string            `json:"kind,omitempty"`
	State   lifecycle.State   `json:"state"`
	Paused  string            `json:"paused,omitempty"`
	Counts  counts            `json:"counts"`
	Began   time.Time         `json:"began"`
	Last    time.Time         `json:"last"`
	Actor   string            `json:"actor,omitempty"`
	Labels  map[string]string `json:"labels,omitempty"`
	Message string            `json:"message,omitempty"`
}

// Run lists the jobs, also those that other programs created. If a job cannot be read, Run lists the others and then returns an
// error.
func (c *jobsListCmd) Run(ctx context.Context, a *app) error {
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	all, damaged := a.jobs(s, nil).List(ctx, c.match)
	list := []jobSummary{}
	rows := [][]string{{"JOB", "KIND", "STATE", "HOSTS", "BEGAN", "ACTOR", "LABELS"}}
	for _, j := range all {
		one := jobSummary{
			Job: j.Run, Kind: j.Job.Kind, State: j.State, Paused: j.Hosts.Paused, Began: j.Began, Last: j.Last, Actor: j.Actor,
			Labels: j.Job.Labels, Message: j.Message,
		}
		for _, h := range j.Hosts.Hosts {
			one.Counts.add(h)
		}
		list = append(list, one)
		state := string(one.State)
		if one.State == lifecycle.Open && one.Paused != "" {
			state = "paused"
		}
		var labels []string
		for _, key := range slices.Sorted(maps.Keys(one.Labels)) {
			labels = append(labels, key+"="+one.Labels[key])
		}
		rows = append(rows, []string{one.Job, cmp.Or(one.Kind, "-"), state, one.Counts.String(), stamp(one.Began), cmp.Or(one.Actor, "-"),
			cmp.Or(strings.Join(labels, " "), "-")})
	}
	switch {
	case a.Output != "table":
		err = a.data(map[string]any{"cluster": s.File.Cluster, "jobs": list})
	case len(list) == 0:
		a.say("no jobs")
	default:
		table(a.stdout, rows, a.states)
	}
	return cmp.Or(err, failed("list the jobs", damaged))
}

type jobsRetryCmd struct{ jobID }

// Run reopens the job.
func (c *jobsRetryCmd) Run(ctx context.Context, a *app) error {
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	if err := a.jobs(s, nil).Retry(ctx, c.ID); err != nil {
		return failed("retry "+c.ID, err, a.command("jobs", "show", c.ID))
	}
	a.say("the job is open again, and continues in ncnctl jobs serve; to run it here: %s", a.command("rollout", "resume", c.ID))
	return nil
}

type jobsRerunCmd struct {
	jobID
	confirmingAll
}

// Run creates a new job like an earlier one. The user must confirm the hosts again.
func (c *jobsRerunCmd) Run(ctx context.Context, a *app) error {
	what := "rerun " + c.ID
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	jobs := a.jobs(s, nil)
	was, err := jobs.Get(ctx, c.ID)
	if err != nil {
		return failed(what, err, a.command("jobs", "list"))
	}
	if was.Job.Kind == crus.JobKind || was.Job.Kind == maintenance.JobKind {
		return failed(what, refuse("", "it is a session: its hosts may have changed since"), a.command(was.Job.Kind, "create", "--help"))
	}
	r, err := jobs.Make(ctx, was.Job)
	if err != nil {
		return failed(what, err)
	}
	if _, err := hosts(ctx, s, nodesIn(r)); err != nil {
		return failed(what, err)
	}
	if err := c.check(nodesIn(r)); err != nil {
		return failed(what, err)
	}
	if err := c.ask(ctx, a, s, r, task{name: "Again " + strings.TrimPrefix(was.Job.Kind, "ncn.")}); err != nil {
		return failed(what, err)
	}
	id, err := jobs.Rerun(ctx, c.ID)
	return a.created(id, failed(what, err))
}

type jobsDeleteCmd struct {
	jobID
	because
}

// Run hides the job. Run first ends an open job; if no process drives the job, Run ends the job here.
func (c *jobsDeleteCmd) Run(ctx context.Context, a *app) error {
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	return a.deleteJob(ctx, s, c.ID, func(j *site.Jobs) error { return j.Delete(ctx, c.ID, a.Actor, c.Because) })
}

// deleteJob hides a job, and ends an open job. If no process drives the job, deleteJob ends the job here.
func (a *app) deleteJob(ctx context.Context, s *site.Site, id string, hide func(*site.Jobs) error) error {
	what, jobs := "delete "+id, a.jobs(s, nil)
	was, err := jobs.Get(ctx, id)
	if err == nil {
		err = hide(jobs)
	}
	if err != nil {
		return failed(what, err, a.command("jobs", "list"))
	}
	if was.State == lifecycle.Open {
		err = a.driveRollout(ctx, s, id)
	}
	if err != nil && lifecycle.StateOf(err) != lifecycle.CanceledBy && !a.endedElsewhere(err) {
		return failed(what, err)
	}
	a.say("the job leaves the list when it has ended; the records of its runs are kept: %s", a.command("status"))
	return nil
}

type jobsServeCmd struct{}

// Help says what stops the run.
func (*jobsServeCmd) Help() string { return stopHelp("jobs serve") }

// Run drives the jobs, also those that other programs created, until the user stops the program. Jobs under way then stop at
// their next safe point, and the next server continues them.
func (c *jobsServeCmd) Run(ctx context.Context, a *app) error {
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	show := a.progress()
	show.many = true
	defer show.close()
	a.say("running the jobs of %s; Ctrl-C stops this server", clean(s.File.Cluster))
	return failed("jobs serve", a.jobs(s, show).Serve(ctx))
}

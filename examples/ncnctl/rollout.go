package main

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// rolloutCmd has the commands that plan and run rollouts. For those that show rollouts or send requests to them, see jobsCmd.
type rolloutCmd struct {
	Plan    rolloutPlanCmd    `cmd:"" help:"Show the order, waves and limits of a rollout, and which hosts would start now."`
	Preview rolloutPreviewCmd `cmd:"" help:"Show when each host would run, given the time that each host takes."`
	Run     rolloutRunCmd     `cmd:"" help:"Rebuild many nodes of one role under a policy."`
	Resume  rolloutResumeCmd  `cmd:"" help:"Continue an unfinished rollout here, unless another process runs it. Ends a pause."`
}

// rolling has the arguments and flags of every command that begins a rollout. The rollout's job keeps them all, so that any
// process can continue the rollout in the same way.
type rolling struct {
	Hosts []string `arg:"" name:"host" help:"Names of the nodes. Nodes of one role are taken in this order."`
	policyFlags
	OutFile string `help:"File of hosts that other people took out of service, one per line: HOST [WHO [WHY]]. Changes take effect during the rollout." type:"path" placeholder:"FILE"`
}

// rebuilds has the arguments and flags of the commands that rebuild many nodes.
type rebuilds struct {
	rolling
	Role string `help:"Required role of the nodes: master, worker or storage." enum:"master,worker,storage" default:"worker"`
	image
	docs
	Drain draining `embed:"" prefix:"drain-"`
}

// Validate calls the Validate methods of the embedded flags, because package kong calls only one Validate for each command.
func (c *rebuilds) Validate() error { return cmp.Or(c.policyFlags.Validate(), c.image.Validate()) }

// task says what a rollout does to each host.
type task struct {
	name  string   // "Rebuild"
	verb  ncn.Verb // nil: an upgrade
	opts  []ncn.Option
	means []string // for the person who confirms it
}

func (t task) job(ctx context.Context, s *site.Site, hosts []string, policy rollout.Policy) (rollout.Job, error) {
	if t.verb != nil {
		return ncn.Job(ctx, s.NCN, t.verb, hosts, policy, t.opts...)
	}
	r, err := ncn.Upgrade(ctx, s.NCN, hosts, append(t.opts, ncn.Under(policy))...)
	if err != nil {
		return rollout.Job{}, err
	}
	return r.Job, nil
}

func (c *rebuilds) task(a *app) (task, error) {
	drain, err := c.Drain.args()
	return task{
		name: "Rebuild", verb: ncn.Rebuild,
		opts: slices.Concat([]ncn.Option{ncn.Role(c.Role), ncn.Draining(drain)}, c.image.options(), c.docs.options()),
		means: append([]string{
			"Image: " + c.image.text(),
			"Each node is backed up, drained, erased, and turned off and on. The disks to erase are planned when its turn comes;",
			"to see them now: " + a.command("plan", "HOST"),
		}, evicted("each", &drain)...),
	}, err
}

// rollout checks the hosts, and returns the rollout. rollout begins nothing. If a host was named by an alias, rollout replaces
// the alias in c.Hosts with the name from the inventory.
func (c *rolling) rollout(ctx context.Context, a *app, s *site.Site, t task) (*rollout.Rollout, error) {
	policy, err := c.policy()
	if err != nil {
		return nil, err
	}
	job, err := t.job(ctx, s, c.Hosts, policy)
	if err != nil {
		return nil, err
	}
	setOutFile(&job, c.OutFile)
	r, err := a.jobs(s, nil).Make(ctx, job)
	if err == nil {
		c.Hosts = nodesIn(r)
	}
	return r, err
}

func setOutFile(job *rollout.Job, path string) {
	if path != "" {
		job.Labels = maps.Clone(job.Labels)
		if job.Labels == nil {
			job.Labels = map[string]string{}
		}
		job.Labels[site.OutFile] = path
	}
}

// jobs returns the jobs of the site. show displays the jobs that this program drives; show is nil if this program drives none.
func (a *app) jobs(s *site.Site, show *progress) *site.Jobs {
	if show == nil {
		return s.Jobs(lifecycle.WithActor(a.Actor))
	}
	return s.Jobs(a.drive(s, show)...)
}

// driveRollout drives a rollout to its end, and returns the error of the rollout.
func (a *app) driveRollout(ctx context.Context, s *site.Site, id string) error {
	show := a.progress()
	defer show.close()
	return a.jobs(s, show).Run(ctx, id)
}

// isHeld reports whether an error says that another process has the run or the node.
func isHeld(err error) bool { return errors.As(err, new(*lifecycle.LockedError)) }

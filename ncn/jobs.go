package ncn

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"regexp"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// jobArgs are the arguments of a [Job] in the journal.
type jobArgs struct {
	Hosts    []string          `json:"hosts"`
	Role     lifecycle.Role    `json:"role"`     // of the first host
	Cabinets map[string]string `json:"cabinets"` // by host
	Policy   rollout.Policy    `json:"policy"`
	Args     Args              `json:"args"`
}

// Job describes a rollout of a verb over many nodes, for the Create of [Jobs]. The job has the kind of the verb's plans, such as
// "ncn.reboot". The groups of the policy are the nodes' cabinets. Only a reboot may mix roles, and only one unfinished job
// can exist for a role. The journal cannot keep [Before], [After] and [Reporting]: give these options to Jobs.
func Job(ctx context.Context, site *Site, verb Verb, hosts []string, policy rollout.Policy, opts ...Option) (rollout.Job, error) {
	job, err := newJob(ctx, site, verb, hosts, policy, opts)
	return job, refused(err, "ncn.Job", "")
}

func newJob(ctx context.Context, site *Site, verb Verb, hosts []string, policy rollout.Policy, opts []Option) (job rollout.Job, err error) {
	if job.Kind, err = kindOf(ctx, verb, Host{}, opts...); err != nil {
		return job, err
	}
	if job.Kind == "" {
		return job, lifecycle.Errorf(lifecycle.Invalid, "ncn.Job", "", "the verb is not of this package: make a rollout.Job of your own kind")
	}
	r := newRequest(opts)
	if len(r.insert)+len(r.report)+len(r.run) > 0 {
		return job, lifecycle.Errorf(lifecycle.Invalid, "ncn.Job", "", "functions cannot be kept in a journal: give the options Before, After and Reporting to ncn.Jobs")
	}
	if r.args.Image != nil {
		if err := r.args.Image.Check(); err != nil {
			return job, err
		}
	}
	if err := policy.Check(); err != nil {
		return job, err
	}
	known, err := site.hosts(ctx, hosts)
	if err != nil {
		return job, err
	}
	a := jobArgs{Cabinets: map[string]string{}, Policy: policy, Args: r.args}
	for _, h := range known {
		node, err := site.node(ctx, h.Name)
		if err == nil {
			var p procedure
			p, err = r.args.procedure(job.Kind, node)
			if one := p.needs().has(spared); err == nil && one && node.Role != lifecycle.Worker && policy.Width > 1 {
				err = lifecycle.Errorf(lifecycle.Invalid, "ncn.Job", "", "the width is %d, and one %s at a time can be out of service: set it to 1", policy.Width, node.Role)
			}
		}
		if err == nil && a.Role != "" && a.Role != node.Role && job.Kind != "ncn.reboot" {
			err = lifecycle.Errorf(lifecycle.Precondition, "ncn.Job", "", "%s is a %s, and %s a %s: make a job for each role, or an upgrade", a.Hosts[0], a.Role, node.Name, node.Role)
		}
		if err != nil {
			return job, err
		}
		a.Role = cmp.Or(a.Role, node.Role)
		a.Hosts = append(a.Hosts, node.Name)
		a.Cabinets[node.Name] = cabinet(node.XName)
	}
	job.Args, err = json.Marshal(a)
	return job, err
}

var cabinets = regexp.MustCompile(`^x\d+`)

// cabinet returns x3000 of x3000c0s2b0n0.
func cabinet(xname string) string {
	if found := cabinets.FindString(xname); found != "" {
		return found
	}
	return xname
}

// Jobs returns the jobs in a site's journal. Jobs outlive the program: any process that calls [rollout.Jobs.Serve] on the same
// journal drives them. Create takes the result of [Job].
func Jobs(site *Site, opts ...Option) *rollout.Jobs {
	return &rollout.Jobs{Journal: site.Journal, Options: site.options(), Poll: site.Poll,
		Make: func(_ context.Context, job rollout.Job) (*rollout.Rollout, error) {
			const op = "ncn.Jobs"
			if job.Kind == UpgradeKind {
				return upgradeOf(site, job, opts...)
			}
			if job.Kind == "" {
				return nil, lifecycle.Errorf(lifecycle.NotFound, op, "", "a program began this rollout with code of its own: run that program again, with the rollout's ID")
			}
			if _, err := procedureOf(job.Kind, ""); errors.Is(err, lifecycle.NotFound) {
				return nil, err
			}
			var a jobArgs
			if err := json.Unmarshal(job.Args, &a); err != nil {
				return nil, lifecycle.Errorf(lifecycle.Invalid, op, "", "the arguments in the journal: %w", err)
			}
			verb := func(ctx context.Context, h Host, opts ...Option) error { return do(ctx, op, job.Kind, h, opts) }
			r := Rollout(site, verb, a.Hosts, append([]Option{option(func(r *request) { r.args = a.Args })}, opts...)...)
			r.Job, r.Target, r.Policy, r.Options = job, "rollout-of-"+string(a.Role)+"-nodes", a.Policy, nil
			if job.Kind == "ncn.validate" {
				r.ReadOnly, r.Target, r.Out = true, "validation-of-"+string(a.Role)+"-nodes", nil
			}
			r.Group = func(host string) string { return a.Cabinets[host] }
			return r, nil
		}}
}

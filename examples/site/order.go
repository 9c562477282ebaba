package site

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// OrderKind begins the kinds of orders; the name of the verb follows.
const OrderKind = "server."

var verbs = map[string]ncn.Verb{
	"etcd-prepare":      ncn.PrepareEtcd,
	"pre-rebuild":       ncn.PreRebuild,
	"drain":             ncn.Drain,
	"post-rebuild-kube": ncn.PostRebuildKube,
	"backup":            ncn.Backup,
	"wipe":              ncn.Wipe,
	"boot-parameters":   ncn.SetBootParameters,
	"reboot":            ncn.Reboot,
	"restore":           ncn.Restore,
	"post-rebuild":      ncn.PostRebuild,
	"validate":          ncn.Validate,
	"post-upgrade":      ncn.PostUpgrade,
	"rebuild":           ncn.Rebuild,
}

// Order is a request to examples/server in the form that the journal keeps: a verb and the nodes. Unlike jobs of [ncn.Job],
// many orders can be under way at a time.
type Order struct {
	Verb       string         `json:"-"` // a name such as "post-rebuild"
	Hosts      []string       `json:"hosts"`
	Job        bool           `json:"job,omitempty"` // somebody asked for a job, and not for a verb
	Image      *bss.Image     `json:"image,omitempty"`
	GlobalData map[string]any `json:"globalData,omitempty"`
	Docs       string         `json:"docs,omitempty"`
	BootWithin time.Duration  `json:"bootWithin,omitempty"`

	DestroyOSDs bool `json:"destroyOSDs,omitempty"` // of a rebuild

	Labels  map[string]string `json:"-"`
	Actor   string            `json:"actor,omitempty"`
	Request string            `json:"request,omitempty"`
}

// Record returns the order as a job, for the Create of [Jobs].
func (o Order) Record() (rollout.Job, error) {
	args, err := json.Marshal(o)
	if err != nil {
		return rollout.Job{}, lifecycle.Errorf(lifecycle.Invalid, "", "", "the request cannot be kept: %w", err)
	}
	return rollout.Job{Kind: OrderKind + o.Verb, Args: args, Labels: o.Labels}, nil
}

// Order writes an order to the journal, and returns the ID of the order's job. If the same order is open already, Order returns
// the ID of that job instead. Order returns an error when another run or rollout has one of the nodes; see [Free].
// A validation is accepted at any time.
func (j *Jobs) Order(ctx context.Context, o Order) (string, error) {
	job, err := o.Record()
	if err != nil {
		return "", err
	}
	release, err := j.Lock(ctx, "order-creation")
	if err != nil {
		return "", err
	}
	defer release()
	open, err := OpenRuns(ctx, j.Journal, nil)
	if err != nil {
		return "", err
	}
	for _, status := range open {
		if lifecycle.IsJob(status.Kind) && status.Target == o.target() {
			return j.join(ctx, status.Run)
		}
	}
	if !o.isReadOnly() {
		if err := Free(ctx, j.Journal, o.Hosts...); err != nil {
			return "", err
		}
	}
	var id string
	var refused error
	err = lifecycle.Wait(ctx, "the process that has just ended the same order", 50*time.Millisecond, 10*time.Second, func(context.Context) (bool, string, error) {
		id, refused = j.Create(ctx, job)
		var held *lifecycle.LockedError
		if errors.As(refused, &held) {
			return false, held.Error(), nil
		}
		return true, "", nil
	})
	return id, cmp.Or(err, refused)
}

// Rerun makes a new job like an earlier one. An order is sent again, with the checks of a new order, by the actor in the options, which
// replace those of j.
func (j *Jobs) Rerun(ctx context.Context, id string, opts ...lifecycle.Option) (string, error) {
	was, err := j.Get(ctx, id)
	if err != nil {
		return "", err
	}
	if !isOrder(was.Job) {
		return j.Create(ctx, was.Job, opts...)
	}
	o, err := ParseOrder(was.Job)
	if err != nil {
		return "", err
	}
	c := lifecycle.NewConfig(slices.Concat(j.Options, opts)...)
	o.Actor, o.Request = c.Actor, c.Request
	return j.Order(ctx, o)
}

// join returns the ID of a job that carries out the same order, unless the job was canceled.
func (j *Jobs) join(ctx context.Context, id string) (string, error) {
	_, state, err := rollout.Load(ctx, j.Journal, id)
	if err == nil && state.Canceled != "" {
		err = lifecycle.Errorf(lifecycle.Conflict, "", "", "the same job %s is being canceled: try again when it has ended", id)
	}
	return id, err
}

func isOrder(job rollout.Job) bool { return strings.HasPrefix(job.Kind, OrderKind) }

// ParseOrder returns the order that a job carries out. For a job that is no order, the error is [lifecycle.NotFound].
func ParseOrder(job rollout.Job) (o Order, err error) {
	verb := strings.TrimPrefix(job.Kind, OrderKind)
	if !isOrder(job) || verbs[verb] == nil {
		return o, lifecycle.Errorf(lifecycle.NotFound, "", "", "no jobs of the kind %q here", job.Kind)
	}
	if err := json.Unmarshal(job.Args, &o); err != nil {
		return o, lifecycle.Errorf(lifecycle.Internal, "", "", "the record of the request is damaged: %w", err)
	}
	o.Verb, o.Labels = verb, job.Labels
	return o, nil
}

func (o Order) isReadOnly() bool { return o.Verb == "validate" }

func (o Order) options() []ncn.Option {
	var opts []ncn.Option
	if o.Image != nil {
		opts = append(opts, ncn.Image(o.Image.Path, o.Image.Version))
	}
	if len(o.GlobalData) > 0 {
		opts = append(opts, ncn.GlobalData(o.GlobalData))
	}
	if o.DestroyOSDs {
		opts = append(opts, ncn.DestroyOSDs())
	}
	if o.Docs != "" {
		opts = append(opts, ncn.DocsPackage(o.Docs))
	}
	if o.BootWithin > 0 {
		opts = append(opts, ncn.BootWithin(o.BootWithin))
	}
	return opts
}

// target returns the Target of an order's rollout. Orders that differ only in their sender have the same Target, so that only
// one of them is carried out at a time.
func (o Order) target() string {
	o.Actor, o.Request = "", ""
	text, _ := json.Marshal(o) // was JSON before
	return fmt.Sprintf("%s-%x", o.Verb, sha256.Sum256(text))[:len(o.Verb)+17]
}

func makeOrder(n *ncn.Site, job rollout.Job) (*rollout.Rollout, error) {
	o, err := ParseOrder(job)
	if err != nil {
		return nil, err
	}
	r := ncn.Rollout(n, verbs[o.Verb], o.Hosts, o.options()...)
	r.Target, r.ReadOnly = o.target(), o.isReadOnly()
	r.Plan = func(ctx context.Context, host string) (*lifecycle.Plan, error) {
		node, err := n.Inventory.Node(ctx, host)
		if err != nil {
			return nil, err
		}
		return ncn.Plan(ctx, verbs[o.Verb], n.Host(host), append(o.options(), ncn.Role(node.Role))...)
	}
	r.Options = append(r.Options, lifecycle.WithActor(o.Actor), lifecycle.WithRequestID(o.Request))
	if !o.Job {
		r.Out = nil // one node, which the caller chose
	}
	return r, nil
}

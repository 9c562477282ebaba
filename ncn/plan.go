package ncn

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// Option changes what a verb does. The roles are options too.
type Option interface{ apply(r *request) }

type option func(*request)

func (o option) apply(r *request) { o(r) }

type request struct {
	args   Args
	insert []insertion
	report []func(*Report)
	run    []lifecycle.Option
	plan   **lifecycle.Plan // stores the plan here instead of running it
	kind   *string          // stores the kind of the plan here instead of making it
	policy rollout.Policy   // of an upgrade
}

// Role is an [Option] with the expected role of a node: a node with another role is refused. Verbs that erase a node require a
// Role.
type Role lifecycle.Role

// The roles.
const (
	Master  = Role(lifecycle.Master)
	Worker  = Role(lifecycle.Worker)
	Storage = Role(lifecycle.Storage)
)

func (r Role) apply(q *request) { q.args.Role = lifecycle.Role(r) }

// Image sets the image that the node boots. Default: the image that the node is set to boot.
func Image(path, version string) Option {
	return option(func(r *request) { r.args.Image = &bss.Image{Path: path, Version: version} })
}

// GlobalData writes values into the meta-data of Global in BSS, which all nodes share, by dotted key, together with the boot
// parameters.
func GlobalData(values map[string]any) Option {
	return option(func(r *request) { r.args.GlobalData = values })
}

// Paths adds paths, relative to /, to a backup.
func Paths(paths ...string) Option {
	return option(func(r *request) { r.args.Paths = append(r.args.Paths, paths...) })
}

// FromBackup names the backup to restore by its prefix in the store. Default: the latest that has the node's files; see
// [Restore].
func FromBackup(prefix string) Option { return option(func(r *request) { r.args.Backup = prefix }) }

// Erasing permits [Reboot] to boot an armed master or worker that shows no recorded wipe, and so to erase it. A node that crashed
// or was turned off after its wipe cannot show the record.
func Erasing() Option { return option(func(r *request) { r.args.Erase = true }) }

// BootWithin limits the waits of a boot: until the node has fetched its boot script, is up, and is
// back. Default: 30 minutes each.
func BootWithin(d time.Duration) Option {
	return option(func(r *request) { r.args.BootSeconds = int(d / time.Second) })
}

// Draining configures the drain. Default: evict all pods within 15 minutes, and delete their emptyDir data, which most pods of an
// NCN have.
func Draining(d DrainArgs) Option { return option(func(r *request) { r.args.Drain = &d }) }

// RunWith passes options to the run of a verb. [Plan] and [Rollout] ignore them: give them to [Site.Run] or to the rollout's Run.
func RunWith(opts ...lifecycle.Option) Option {
	return option(func(r *request) { r.run = append(r.run, opts...) })
}

// work is a plan in the making, with everything that its steps need.
type work struct {
	verb   string
	needs  needs // of its procedure
	site   *Site
	run    string
	args   Args
	facts  Facts
	report []func(*Report)
	seen   seen

	inspected identity // the answer at planning; zero without one, and after a resume
}

// newRequest applies the options.
func newRequest(opts []Option) *request {
	r := &request{}
	for _, o := range opts {
		o.apply(r)
	}
	return r
}

// refused marks an error that occurred before any change.
func refused(err error, op, host string) error {
	if err == nil {
		return nil
	}
	return &lifecycle.Error{Op: op, Host: host, Kind: lifecycle.KindOf(err), Err: &lifecycle.StateError{State: lifecycle.Refused, Err: err}}
}

func (r *request) make(ctx context.Context, verb string, h Host) (*lifecycle.Plan, error) {
	if h.site == nil {
		return nil, lifecycle.Errorf(lifecycle.Invalid, "ncn.Site", "", "the host belongs to no site; take it from Site.Host")
	}
	if err := need("ncn.Site", "", transport{"Inventory", h.site.Inventory}); err != nil {
		return nil, err
	}
	if r.args.Image != nil {
		if err := r.args.Image.Check(); err != nil {
			return nil, err
		}
	}
	w := &work{verb: verb, site: fenced(h.site), args: r.args, report: r.report}
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	p, err := w.plan(ctx, h.Name)
	if err != nil {
		return nil, err
	}
	return p, r.insertInto(p, true)
}

// procedure returns the verb's procedure for the node. It refuses a node whose role differs from the expected one, or for which
// DestroyOSDs has no meaning.
func (a Args) procedure(verb string, node lifecycle.Node) (procedure, error) {
	if a.Role != "" && node.Role != a.Role {
		return procedure{}, lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", node.Name, "the node has the role %s in the inventory, not %s: use that role, or another node", node.Role, a.Role)
	}
	if a.Destroy && (verb != "ncn.rebuild" || node.Role != lifecycle.Storage) {
		return procedure{}, lifecycle.Errorf(lifecycle.Invalid, "ncn.DestroyOSDs", node.Name, "only the rebuild of a storage node destroys OSDs: leave the option out")
	}
	if a.Force != "" && verb != "ncn.power-off" && verb != "ncn.power-cycle" {
		return procedure{}, lifecycle.Errorf(lifecycle.Invalid, "ncn.Force", node.Name, "only PowerOff and PowerCycle can be forced: leave the option out")
	}
	p, err := procedureOf(verb, node.Role)
	if err == nil && p.needs().has(disks) && a.Role == "" {
		err = lifecycle.Errorf(lifecycle.Invalid, "ncn.plan", "", "this erases the node: give the role that you expect the node to have, such as ncn.Worker")
	}
	return p, err
}

func (w *work) plan(ctx context.Context, name string) (*lifecycle.Plan, error) {
	var err error
	if w.facts.Node, err = w.site.node(ctx, name); err != nil {
		return nil, err
	}
	name = w.facts.Node.Name
	w.run = w.site.newID()
	procedure, err := w.args.procedure(w.verb, w.facts.Node)
	if err != nil {
		return nil, err
	}
	if procedure.needs().has(factRestart) {
		if err := w.gatherRestart(ctx); err != nil {
			return nil, err
		}
	}
	if procedure, err = w.selectProcedure(procedure); err != nil {
		return nil, err
	}
	w.args.Role = w.facts.Node.Role
	if err := w.gather(ctx, w.run); err != nil {
		return nil, err
	}
	if err := w.checkOutage(ctx); err != nil {
		return nil, err
	}
	if err := w.canReturn(ctx); err != nil {
		return nil, err
	}
	if w.facts.HostKey, err = planHostKeyChange(ctx, w); err != nil {
		return nil, err
	}
	args, err := json.Marshal(w.args)
	if err != nil {
		return nil, lifecycle.Errorf(lifecycle.Invalid, "ncn.plan", "", "the arguments: %w", err)
	}
	facts, err := json.Marshal(w.facts)
	if err != nil {
		return nil, fmt.Errorf("the facts: %w", err)
	}
	p := &lifecycle.Plan{ID: w.run, Kind: w.verb, Target: name, Args: args, Facts: facts}
	p.Exclusive = w.verb == "ncn.backup" // a backup during a wipe or restore would be incomplete
	p.Steps, p.Finally = procedure.make(w)
	return p, nil
}

// Planner returns a planner that makes the steps of this package's plans again from the journal, for [lifecycle.Resume]. Use the
// same options as for the plan. The planner reads nothing from the node or the site's services.
func Planner(site *Site, opts ...Option) lifecycle.Planner {
	return func(ctx context.Context, name string, args, facts json.RawMessage) (*lifecycle.Plan, error) {
		const op = "ncn.Planner"
		if site == nil {
			return nil, lifecycle.Errorf(lifecycle.Invalid, op, "", "the site is nil")
		}
		r := newRequest(opts)
		w := &work{verb: name, site: fenced(site), report: r.report}
		if err := json.Unmarshal(args, &w.args); err != nil {
			return nil, lifecycle.Errorf(lifecycle.Invalid, op, "", "the arguments in the journal: %w", err)
		}
		if err := json.Unmarshal(facts, &w.facts); err != nil {
			return nil, lifecycle.Errorf(lifecycle.Invalid, op, "", "the facts in the journal: %w", err)
		}
		procedure, err := procedureOf(name, w.facts.Node.Role)
		if err != nil {
			return nil, err
		}
		if procedure, err = w.selectProcedure(procedure); err != nil {
			return nil, err
		}
		if err := w.needOptional(op); err != nil {
			return nil, err
		}
		p := &lifecycle.Plan{Kind: name, Target: w.facts.Node.Name, Args: args, Facts: facts}
		p.Steps, p.Finally = procedure.make(w)
		return p, r.insertInto(p, false)
	}
}

// do makes the plan of a verb, and runs it.
func do(ctx context.Context, op, verb string, h Host, opts []Option) error {
	r := newRequest(opts)
	if r.kind != nil {
		*r.kind = verb
		return nil
	}
	p, err := r.make(ctx, verb, h)
	if err != nil {
		return refused(err, op, h.Name)
	}
	if r.plan != nil {
		if *r.plan != nil {
			return lifecycle.Errorf(lifecycle.Invalid, op, p.Target, "a verb that calls several others has no plan: plan each of them")
		}
		*r.plan = p
		return nil
	}
	return lifecycle.Wrap(lifecycle.Run(ctx, p, append(h.site.options(), r.run...)...), op, p.Target)
}

// Timeouts of steps.
const (
	planTimeout   = 10 * time.Minute
	wipeTimeout   = 30 * time.Minute
	backupTimeout = 30 * time.Minute
	powerTimeout  = 10 * time.Minute
	bootTimeout   = 30 * time.Minute
	drainTimeout  = 15 * time.Minute
	roomTimeout   = time.Hour // until another worker can take pods: the time of the longest rebuild
	settleTimeout = 20 * time.Minute
	undoTimeout   = 30 * time.Second
)

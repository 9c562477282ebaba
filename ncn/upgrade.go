package ncn

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// UpgradeKind is the kind of the jobs that [Upgrade] makes.
const UpgradeKind = "ncn.upgrade"

// The hosts of an [Upgrade] that are not nodes. Each runs [PostUpgrade] for one class of nodes.
const (
	PostStorage    = "post-storage"
	PostKubernetes = "post-kubernetes"
)

// Upgrade returns a rollout that rebuilds the hosts with new images, in this order:
//
//   - the storage nodes, one at a time, then [PostStorage];
//   - the masters except ncn-m001, one at a time;
//   - the workers, as many at once as the Width of the policy that [Under] gives;
//   - ncn-m001, then [PostKubernetes].
//
// Nodes of one role keep the order of hosts. [Image] names the image of masters and workers, and [StorageImage] that of storage
// nodes. Default: the image that each node is set to boot. A post-upgrade waits while a node of its class is held
// or out. It does nothing if a node of its class was skipped, still runs another image, or does not answer. The upgrade of the last
// such node then includes it.
//
// Call the rollout's Run, or keep it as a job: Jobs(site).Create(ctx, r.Job). [Foresee] tells what it means for the cluster.
//
// Errors: Invalid (no host, one image of two), NotFound, Precondition (this program runs on one of the hosts), Unavailable.
func Upgrade(ctx context.Context, site *Site, hosts []string, opts ...Option) (*rollout.Rollout, error) {
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	r, err := upgrade(ctx, site, hosts, newRequest(opts))
	return r, refused(err, "ncn.Upgrade", "")
}

// StorageImage sets the image that storage nodes boot in an [Upgrade].
func StorageImage(path, version string) Option {
	return option(func(r *request) { r.args.StorageImage = &bss.Image{Path: path, Version: version} })
}

// Under sets the policy of an [Upgrade]. Do not set Serial, After, PerGroup and GroupWidth, because the upgrade sets its own groups.
func Under(p rollout.Policy) Option { return option(func(r *request) { r.policy = p }) }

// turn is one host of an upgrade.
type turn struct {
	Host  string         `json:"host"`
	Role  lifecycle.Role `json:"role"`
	Group string         `json:"group"`
}

// isNode reports whether the host is a node, not a post-upgrade.
func (t turn) isNode() bool { return t.Host != PostStorage && t.Host != PostKubernetes }

// upgradeArgs are the arguments of an [Upgrade] in the journal.
type upgradeArgs struct {
	Turns  []turn         `json:"turns"`
	Policy rollout.Policy `json:"policy"`
	Args   Args           `json:"args"`
}

func upgrade(ctx context.Context, site *Site, hosts []string, r *request) (*rollout.Rollout, error) {
	a := upgradeArgs{Policy: r.policy, Args: r.args}
	if err := cmp.Or(a.check(), r.checkPlaces(site)); err != nil {
		return nil, err
	}
	known, err := site.hosts(ctx, hosts)
	if err != nil {
		return nil, err
	}
	here, _ := os.Hostname()
	var nodes []lifecycle.Node
	for _, h := range known {
		node, err := site.node(ctx, h.Name)
		if err == nil {
			err = notHere(here, node.Name)
		}
		if err == nil {
			err = a.mayRebuild(site, node)
		}
		if err != nil {
			return nil, err
		}
		nodes = append(nodes, node)
	}
	if a.Turns, err = a.order(ctx, site, nodes); err != nil {
		return nil, err
	}
	a.Policy.Serial, a.Policy.PerGroup, a.Policy.GroupWidth = true, 1, map[string]int{"workers": max(1, a.Policy.Width)}
	a.Policy.After = map[string][]string{PostStorage: {"storage"}, PostKubernetes: {"masters", "workers", m001}}
	args, err := json.Marshal(a)
	if err != nil {
		return nil, lifecycle.Errorf(lifecycle.Invalid, "ncn.Upgrade", "", "the arguments cannot be kept in a journal: %w", err)
	}
	functions := option(func(q *request) { q.insert, q.report = r.insert, r.report })
	all, err := upgradeOf(site, rollout.Job{Kind: UpgradeKind, Args: args}, functions)
	if err == nil {
		all.Options = append(site.options(), r.run...)
	}
	return all, err
}

// mayRebuild refuses a node with another role than expected, and a site that lacks a transport for the rebuild.
func (a *upgradeArgs) mayRebuild(site *Site, node lifecycle.Node) error {
	p, err := a.argsOf(node.Role).procedure("ncn.rebuild", node)
	if err != nil {
		return err
	}
	return need("ncn.Site", "", (p.needs() &^ optional).transports(site)...)
}

func (a *upgradeArgs) check() error {
	const op = "ncn.Upgrade"
	p := a.Policy
	if p.Serial || len(p.After) > 0 || p.PerGroup != 0 || len(p.GroupWidth) > 0 {
		return lifecycle.Errorf(lifecycle.Invalid, op, "", "the policy sets Serial, After, PerGroup or GroupWidth, which follow from the order of an upgrade: set Width")
	}
	for _, image := range []*bss.Image{a.Args.Image, a.Args.StorageImage} {
		if image == nil {
			continue
		}
		if err := image.Check(); err != nil {
			return err
		}
	}
	return p.Check()
}

// order returns the hosts of the rollout in their order.
func (a *upgradeArgs) order(ctx context.Context, site *Site, nodes []lifecycle.Node) ([]turn, error) {
	const op = "ncn.Upgrade"
	groups := map[string][]turn{}
	for _, n := range nodes {
		group := map[lifecycle.Role]string{lifecycle.Storage: "storage", lifecycle.Master: "masters", lifecycle.Worker: "workers"}[n.Role]
		if n.Name == m001 {
			group = m001
		}
		groups[group] = append(groups[group], turn{n.Name, n.Role, group})
	}
	inKube := len(groups["storage"]) < len(nodes)
	switch one := a.Args.Image != nil != (a.Args.StorageImage != nil); {
	case one && inKube && a.Args.Image == nil:
		return nil, lifecycle.Errorf(lifecycle.Invalid, op, "", "masters and workers would keep their image: give theirs too (ncn.Image)")
	case one && groups["storage"] != nil && a.Args.StorageImage == nil:
		return nil, lifecycle.Errorf(lifecycle.Invalid, op, "", "storage nodes would keep their image: give theirs too (ncn.StorageImage)")
	}
	for _, post := range []turn{{PostStorage, lifecycle.Storage, PostStorage}, {PostKubernetes, lifecycle.Master, PostKubernetes}} {
		last, err := a.isLast(ctx, site, nodes, post.Role == lifecycle.Storage)
		if err != nil {
			return nil, err
		}
		if last {
			groups[post.Group] = []turn{post}
		}
	}
	return slices.Concat(groups["storage"], groups[PostStorage], groups["masters"], groups["workers"], groups[m001], groups[PostKubernetes]), nil
}

// isLast reports whether all nodes of a class will run the same image after this upgrade.
func (a *upgradeArgs) isLast(ctx context.Context, site *Site, nodes []lifecycle.Node, storage bool) (bool, error) {
	all, err := site.Inventory.Nodes(ctx)
	if err != nil {
		return false, err
	}
	images, upgraded := map[string]bool{}, false
	for _, n := range all {
		if (n.Role == lifecycle.Storage) != storage {
			continue
		}
		if !slices.ContainsFunc(nodes, func(other lifecycle.Node) bool { return other.Name == n.Name }) {
			runs, _ := site.runs(ctx, n) // a node that does not answer counts as different
			images[runs] = true
			continue
		}
		upgraded = true
		boots, err := a.argsOf(n.Role).boots(ctx, site, n)
		if err != nil {
			return false, err
		}
		images[boots] = true
	}
	return upgraded && len(images) == 1, nil
}

// argsOf returns the arguments for rebuilding a node of that role.
func (a *upgradeArgs) argsOf(role lifecycle.Role) Args {
	args := a.Args
	if role == lifecycle.Storage {
		args.Image = args.StorageImage
	}
	if args.Role == "" {
		args.Role = role
	}
	args.StorageImage = nil
	return args
}

// runs returns the image that a node runs, from its kernel command line.
func (s *Site) runs(ctx context.Context, n lifecycle.Node) (string, error) {
	if err := need("ncn.Site", "", transport{"Exec", s.Exec}); err != nil {
		return "", err
	}
	id, err := s.inspect(ctx, n, nil)
	return bootImage(id.CmdLine), explainExec(err, n.Name)
}

// boots returns the image that a node will boot when it is rebuilt.
func (a Args) boots(ctx context.Context, s *Site, n lifecycle.Node) (string, error) {
	if a.Image != nil {
		return imagePath(a.Image.Server("")), nil
	}
	if err := need("ncn.Site", "", transport{"BSS", s.BSS}); err != nil {
		return "", err
	}
	e, err := s.BSS.Get(ctx, n.XName)
	return bootImage(e.Params), err
}

// upgradeOf makes the rollout of an upgrade from its arguments in the journal.
func upgradeOf(site *Site, job rollout.Job, opts ...Option) (*rollout.Rollout, error) {
	var a upgradeArgs
	if err := json.Unmarshal(job.Args, &a); err != nil {
		return nil, lifecycle.Errorf(lifecycle.Invalid, "ncn.Jobs", "", "the arguments in the journal: %w", err)
	}
	turns := map[string]turn{}
	var hosts []string
	for _, t := range a.Turns {
		turns[t.Host] = t
		hosts = append(hosts, t.Host)
	}
	keepOSDs := Before("ceph-ready", site.keepOSDs)
	r := Rollout(site, Rebuild, hosts, append(opts[:len(opts):len(opts)], keepOSDs)...)
	r.Plan = func(ctx context.Context, host string) (*lifecycle.Plan, error) {
		t := turns[host]
		if t.isNode() {
			all := slices.Concat([]Option{option(func(r *request) { r.args = a.argsOf(t.Role) })}, opts, []Option{whereThere()})
			if t.Role == lifecycle.Storage {
				all = append(all, keepOSDs)
			}
			return Plan(ctx, Rebuild, site.Host(host), all...)
		}
		nodes, err := site.Inventory.Nodes(ctx)
		if err != nil {
			return nil, err
		}
		skipped := site.skipped(ctx, r.ID, func(host string) bool {
			return turns[host].isNode() && (turns[host].Role == lifecycle.Storage) == (t.Role == lifecycle.Storage)
		})
		first := slices.IndexFunc(nodes, func(n lifecycle.Node) bool { return n.Role == t.Role && !slices.Contains(skipped, n.Name) })
		if first < 0 {
			return nil, lifecycle.Errorf(lifecycle.Precondition, "ncn.Upgrade", "", "the cluster has no %s node that was not skipped: skip %s too", t.Role, host)
		}
		p, err := Plan(ctx, PostUpgrade, site.Host(nodes[first].Name), option(func(r *request) { r.args.Skipped = skipped }))
		if err == nil {
			p.Target = host
		}
		return p, err
	}
	r.Job, r.Target, r.Policy, r.Options = job, "rollout-of-nodes", a.Policy, nil
	r.Group = func(host string) string { return turns[host].Group }
	return r, nil
}

// skipped returns the hosts of an upgrade that somebody skipped. Without a journal nobody can.
func (s *Site) skipped(ctx context.Context, upgrade string, ofClass func(host string) bool) (hosts []string) {
	if isNil(s.Journal) {
		return nil
	}
	loaded, _ := rollout.Load(ctx, s.Journal, upgrade) // unreadable: the post-upgrade looks at the images
	state := loaded.Hosts
	for _, h := range state.Hosts {
		if h.Outcome == lifecycle.OutcomeSkipped && ofClass(h.Host) {
			hosts = append(hosts, h.Host)
		}
	}
	return hosts
}

// keepOSDs removes the settings from BSS with which a storage node makes a new Ceph cluster at its boot, and erases the disks of this
// one. The installation of the whole cluster may have left them. A rebuild refuses a node that has them.
func (s *Site) keepOSDs(host string) []lifecycle.Step {
	site := fenced(s)
	return []lifecycle.Step{{
		ID: "keep-osds", Effect: lifecycle.Idempotent, Summary: "let " + host + " join the existing Ceph cluster when it boots",
		Do: func(ctx context.Context) error {
			node, err := site.Inventory.Node(ctx, host)
			if err != nil {
				return err
			}
			err = bss.Update(ctx, site.BSS, bss.Global, func(e *bss.Entry) error { return bss.SetMeta(e, "wipe-ceph-osds", "no") })
			if err != nil {
				return err
			}
			return bss.Update(ctx, site.BSS, node.XName, func(e *bss.Entry) error {
				value, _ := bss.GetUser(*e, "runcmd")
				commands, _ := value.([]any)
				rest := slices.DeleteFunc(slices.Clone(commands), func(c any) bool { return strings.Contains(fmt.Sprint(c), bootstrapCeph) })
				if len(rest) == len(commands) {
					return nil
				}
				return bss.SetUser(e, "runcmd", rest)
			})
		},
	}}
}

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// upgrading has the arguments and flags of the commands that upgrade nodes.
type upgrading struct {
	rolling
	image
	StorageImage string `help:"Image for storage nodes, such as ncn-images/ceph:0.1.113. Default: the image that each node is set to boot." placeholder:"PATH:VERSION"`
	docs
	Drain draining `embed:"" prefix:"drain-"`
}

// Validate also calls the Validate methods of the embedded flags, because package kong calls only one Validate for each
// command.
func (c *upgrading) Validate() error {
	if _, _, ok := (image{Image: c.StorageImage}).split(); c.StorageImage != "" && !ok {
		return errors.New("--storage-image: want PATH:VERSION, such as ncn-images/ceph:0.1.113")
	}
	return cmp.Or(c.policyFlags.Validate(), c.image.Validate())
}

func (c *upgrading) task() (task, error) {
	drain, err := c.Drain.args()
	opts := slices.Concat([]ncn.Option{ncn.Draining(drain)}, c.image.options(), c.docs.options())
	if path, version, ok := (image{Image: c.StorageImage}).split(); ok {
		opts = append(opts, ncn.StorageImage(path, version))
	}
	return task{
		name: "Upgrade", opts: opts,
		means: append([]string{
			"Image of masters and workers: " + c.image.text(),
			"Image of storage nodes: " + image{Image: c.StorageImage}.text(),
			"Storage nodes and masters are upgraded one at a time. Each node is backed up, erased, and turned off and on; storage nodes keep",
			"their OSDs. The disks to erase are planned when a node's turn comes.",
		}, evicted("each master and worker", &drain)...),
	}, err
}

type upgradeCmd struct {
	upgrading
	confirmingAll
	DryRun   bool       `help:"Show the schedule and the effect on the cluster, and change nothing."`
	Duration []hostTime `help:"With --dry-run: time that each host takes, such as 25m, or HOST=40m for one host. May be repeated." default:"1h" sep:"none" placeholder:"[HOST=]TIME"`
}

// Help says what stops the run.
func (*upgradeCmd) Help() string { return stopHelp("rollout resume") }

// Run shows what the upgrade means for the cluster, asks the user once to confirm all nodes, and then upgrades them. The
// upgrade is a job like any other.
func (c *upgradeCmd) Run(ctx context.Context, a *app) error {
	what := fmt.Sprintf("upgrade of %d nodes", len(c.Hosts))
	t, err := c.task()
	if err != nil {
		return failed(what, err)
	}
	if c.DryRun {
		return failed(what, c.preview(ctx, a, t))
	}
	return c.run(ctx, a, what, &c.rolling, t)
}

func (c *upgradeCmd) preview(ctx context.Context, a *app, t task) error {
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	r, err := c.rollout(ctx, a, s, t)
	if err != nil {
		return err
	}
	takes, err := durations(r.Hosts, c.Duration)
	if err != nil {
		return err
	}
	view, err := preview(ctx, s, r, takes, c.NotBefore)
	if err == nil {
		view.Forecast, err = ncn.Foresee(ctx, s.NCN, r)
	}
	if err != nil {
		return err
	}
	if a.Output != "table" {
		return a.data(view)
	}
	view.show(a)
	return nil
}

// foreseen shows what an upgrade means for the cluster. foreseen returns an error if the upgrade of one of the nodes would be
// refused.
func (a *app) foreseen(ctx context.Context, s *site.Site, r *rollout.Rollout) error {
	f, err := ncn.Foresee(ctx, s.NCN, r)
	if err != nil {
		return err
	}
	showForecast(a.stderr, f)
	for _, n := range f.Nodes {
		if n.Refused != "" {
			return refuse(n.Node, "its upgrade would be refused: %s; correct that, or upgrade the node later", n.Refused)
		}
	}
	return nil
}

// foresee returns what a rollout of masters or storage nodes means for etcd and Ceph. For workers, foresee returns nil.
func (c *rebuilds) foresee(ctx context.Context, s *site.Site, r *rollout.Rollout) (*ncn.Forecast, error) {
	if lifecycle.Role(c.Role) == lifecycle.Worker {
		return nil, nil
	}
	return ncn.Foresee(ctx, s.NCN, r)
}

func showForecast(w io.Writer, f *ncn.Forecast) {
	if f == nil {
		return
	}
	fmt.Fprintln(w)
	rows := [][]string{{"NODE", "ROLE", "KUBELET", "API SERVER", "RUNS", "BOOTS"}}
	for _, n := range f.Nodes {
		rows = append(rows, []string{n.Node, string(n.Role), cmp.Or(n.Kubelet, "-"), cmp.Or(n.APIServer, "-"), cmp.Or(n.Runs, "-"), cmp.Or(n.Boots, "-")})
	}
	table(w, rows, nil)
	fmt.Fprintln(w)
	for _, one := range []struct {
		what, nodes string
		*ncn.Tolerance
	}{{"etcd", "masters", f.Etcd}, {"Ceph", "storage nodes", f.Ceph}} {
		if one.Tolerance != nil {
			fmt.Fprintf(w, "%s tolerates failures of %s: %d now, %d at the worst moment\n", one.what, one.nodes, one.Now, one.Worst)
		}
	}
	for _, n := range f.Nodes {
		if n.Refused != "" {
			fmt.Fprintf(w, "%s would be refused now: %s\n", n.Node, clean(n.Refused))
		}
	}
}

type jobsUpgradeCmd struct {
	upgrading
	creating
}

// Run creates the job.
func (c *jobsUpgradeCmd) Run(ctx context.Context, a *app) error {
	t, err := c.task()
	if err != nil {
		return failed("jobs create", err)
	}
	return c.create(ctx, a, &c.rolling, t)
}

// nodesIn returns the hosts of a rollout without the two that stand for the work after an upgrade.
func nodesIn(r *rollout.Rollout) []string {
	return slices.DeleteFunc(slices.Clone(r.Hosts), func(host string) bool { return host == ncn.PostStorage || host == ncn.PostKubernetes })
}

// elsewhere returns the command that does the same for a node, to be typed on another node.
func (a *app) elsewhere(node string) string {
	again := []string{"ncnctl"}
	for i := 0; i < len(a.args); i++ {
		switch arg := a.args[i]; {
		case strings.HasPrefix(arg, "--confirm"):
			if !strings.Contains(arg, "=") {
				i++
			}
		case !isNode.MatchString(arg) || arg == node:
			again = append(again, arg)
		}
	}
	return "ssh ANOTHER-NODE " + words(again)
}

var isNode = regexp.MustCompile(`^ncn-[msw]\d+$`)

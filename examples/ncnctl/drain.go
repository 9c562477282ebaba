package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// draining has the flags that say how a node is drained.
type draining struct {
	For          drainTime         `group:"Draining:" help:"Time limit for the drain, such as 30m. Default: 15m." placeholder:"TIME"`
	Grace        *int64            `group:"Draining:" help:"Grace period for all pods. Default: each pod's own." placeholder:"SECONDS"`
	KeepEmptyDir bool              `group:"Draining:" help:"Refuse the drain when a pod has data in emptyDir volumes. Default: that data is lost."`
	Skip         []string          `group:"Draining:" help:"Do not evict the pods of this namespace. May be repeated." placeholder:"NAMESPACE"`
	Delete       map[string]string `group:"Draining:" help:"Delete pods of this namespace when a disruption budget refuses their eviction. The reason is recorded. May be repeated." placeholder:"NAMESPACE=BECAUSE" mapsep:"none"`
}

// drainTime is how long a drain may take: whole seconds, at least one.
type drainTime struct{ time.Duration }

// MarshalText writes the time as time.Duration does.
func (t drainTime) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

// UnmarshalText reads a time such as 30m.
func (t *drainTime) UnmarshalText(text []byte) (err error) {
	if t.Duration, err = time.ParseDuration(string(text)); err == nil && (t.Duration < time.Second || t.Duration%time.Second != 0) {
		err = fmt.Errorf("%q is no time for a drain: want whole seconds, such as 30m", text)
	}
	return err
}

// args returns the flags in the form of package ncn.
func (d draining) args() (ncn.DrainArgs, error) {
	args := ncn.DrainArgs{
		Policy:  kube.Policy{GraceSeconds: d.Grace, EmptyDir: !d.KeepEmptyDir, Namespaces: map[string]kube.Rule{}},
		Seconds: int(d.For.Seconds()),
	}
	for namespace, because := range d.Delete {
		args.Namespaces[namespace] = kube.Rule{Action: kube.Delete, Because: because}
	}
	for _, namespace := range d.Skip {
		if args.Namespaces[namespace].Action == kube.Delete {
			return args, refuse("", "namespace %s is named for skip and for delete: choose one of them", namespace)
		}
		args.Namespaces[namespace] = kube.Rule{Action: kube.Skip}
	}
	return args, args.Check()
}

// options returns the flags as options of package ncn.
func (d draining) options() ([]ncn.Option, error) {
	args, err := d.args()
	return []ncn.Option{ncn.Draining(args)}, err
}

// flags returns the flags for another command that drains in the same way. prefix comes before the name of each flag.
func (d draining) flags(prefix string) []string {
	var list []string
	add := func(on bool, name string, value ...string) {
		if on {
			list = append(append(list, "--"+prefix+name), value...)
		}
	}
	add(d.For.Duration > 0, "for", d.For.String())
	if d.Grace != nil {
		add(true, "grace", strconv.FormatInt(*d.Grace, 10))
	}
	add(d.KeepEmptyDir, "keep-empty-dir")
	for _, namespace := range d.Skip {
		add(true, "skip", namespace)
	}
	for _, namespace := range slices.Sorted(maps.Keys(d.Delete)) {
		add(true, "delete", namespace+"="+d.Delete[namespace])
	}
	return list
}

type drainCmd struct {
	single
	confirmation
	draining
	Predict bool `help:"Show which pods would be evicted and which would block the drain. Nothing is changed."`
}

// Run evicts the node's pods.
func (c *drainCmd) Run(ctx context.Context, a *app) error {
	opts, err := c.options()
	if err != nil {
		return failed("drain "+c.Host, err)
	}
	if c.Predict {
		return c.predict(ctx, a, opts)
	}
	return a.single(ctx, "Drain", c.single, &c.confirmation, ncn.Drain, opts...)
}

func (c *drainCmd) predict(ctx context.Context, a *app, opts []ncn.Option) error {
	what := "drain " + c.Host
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	p, err := ncn.PredictDrain(ctx, s.NCN.Host(c.Host), opts...)
	if err != nil {
		return failed(what, err)
	}
	if a.Output != "table" {
		err = a.data(map[string]any{"cluster": s.File.Cluster, "prediction": p})
	} else {
		a.showPrediction(p)
	}
	return errors.Join(err, failed(what, p.Err()))
}

// showPrediction prints, for people, what a drain would do.
func (a *app) showPrediction(p *kube.Prediction) {
	cordon := "not cordoned"
	if p.Cordoned {
		cordon = "cordoned by " + p.CordonedBy
	}
	fmt.Fprintf(a.stdout, "%s is %s\n\n", clean(p.Node), clean(cordon))
	rows := [][]string{{"POD", "OWNER", "WHAT", "WHY"}}
	for _, f := range p.Pods {
		rows = append(rows, forecastRow(f))
	}
	table(a.stdout, rows, a.states)
	if budgets := budgetRows(p); len(budgets) > 1 {
		fmt.Fprintln(a.stdout)
		table(a.stdout, budgets, a.states)
	}
	if p.Empty() {
		fmt.Fprintln(a.stdout, "\nNothing is left to be evicted.")
	}
}

func forecastRow(f kube.PodForecast) []string {
	what, why := string(f.Action), f.Why
	if f.Blocked {
		what += ", waits"
	}
	if len(f.LocalData) > 0 && f.Action != kube.FateRefuse {
		why = strings.TrimPrefix(why+"; loses the data of "+strings.Join(f.LocalData, ", "), "; ")
	}
	return []string{f.Pod.String(), cmp.Or(f.Owner, "-"), what, cmp.Or(why, "-")}
}

// budgetRows returns one row for each disruption budget that covers a pod of the node.
func budgetRows(p *kube.Prediction) [][]string {
	rows := [][]string{{"BUDGET", "ALLOWED", "HEALTHY", "DESIRED", "PODS"}}
	seen := map[string]bool{}
	for _, f := range p.Pods {
		for _, b := range f.Budgets {
			name := f.Pod.Namespace + "/" + b.Name
			if seen[name] {
				continue
			}
			seen[name] = true
			allowed := strconv.Itoa(b.Allowed)
			if b.Never {
				allowed = "never"
			}
			rows = append(rows, []string{name, allowed, strconv.Itoa(b.Healthy), strconv.Itoa(b.Desired), strconv.Itoa(b.Expected)})
		}
	}
	return rows
}

type uncordonCmd struct {
	single
}

// Run uncordons the node.
func (c *uncordonCmd) Run(ctx context.Context, a *app) error {
	return a.single(ctx, "Uncordon", c.single, nil, ncn.Uncordon)
}

type preRebuildCmd struct {
	single
}

// Run makes sure that the cluster's services can do without the node.
func (c *preRebuildCmd) Run(ctx context.Context, a *app) error {
	return a.single(ctx, "Pre-rebuild", c.single, nil, ncn.PreRebuild)
}

type postRebuildCmd struct {
	single
}

// Run returns a rebuilt node to service.
func (c *postRebuildCmd) Run(ctx context.Context, a *app) error {
	s, err := a.open()
	if err != nil {
		return err
	}
	defer s.Close()
	node, err := s.NCN.Inventory.Node(ctx, c.Host)
	if err != nil {
		return failed("post-rebuild "+c.Host, err)
	}
	if node.Role == lifecycle.Storage {
		return a.single(ctx, "Post-rebuild", c.single, nil, ncn.PostRebuild)
	}
	return a.single(ctx, "Post-rebuild", c.single, nil, ncn.PostRebuildKube)
}

// stuckReason returns the reason of an error. If pods kept a drain from its end, stuckReason returns them as a list, and why
// has only their number.
func stuckReason(err error) (why string, pods []string) {
	why = reason(err)
	var stuck *kube.StuckError
	if !errors.As(err, &stuck) || len(stuck.Blockers) == 0 {
		return why, nil
	}
	for _, b := range stuck.Blockers {
		pods = append(pods, fmt.Sprintf("%s (%s), for %v: %s", b.Pod, cmp.Or(b.Owner, "no controller"), stuck.At.Sub(b.Since).Round(time.Second), b.Why))
	}
	return strings.Replace(why, stuck.Error(), fmt.Sprintf("pods left: %d", len(pods)), 1), pods
}

// evicted returns lines that tell the user what a drain does to the node's pods.
func evicted(node string, args *ncn.DrainArgs) []string {
	if args == nil {
		args = &ncn.DrainArgs{Policy: kube.Policy{EmptyDir: true}}
	}
	line := "Evicted: the pods of " + node + ", except those of DaemonSets; "
	if args.EmptyDir {
		line += "the data of their emptyDir volumes is lost."
	} else {
		line += "a pod with data in emptyDir volumes is refused."
	}
	lines := []string{line}
	for _, namespace := range slices.Sorted(maps.Keys(args.Namespaces)) {
		switch rule := args.Namespaces[namespace]; rule.Action {
		case kube.Skip:
			lines = append(lines, "Not evicted: the pods of namespace "+namespace)
		case kube.Delete:
			lines = append(lines, fmt.Sprintf("Deleted when a disruption budget refuses their eviction: the pods of namespace %s, because: %s", namespace, rule.Because))
		}
	}
	return lines
}

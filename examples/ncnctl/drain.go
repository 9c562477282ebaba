package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// drainFlags has the flags that say how a node is drained.
type drainFlags struct {
	GracePeriod  *int64            `placeholder:"SECONDS" help:"Grace period for all pods. Default: each pod's own."`
	KeepEmptyDir bool              `help:"Refuse pods with data in emptyDir volumes. Default: that data is lost."`
	Skip         []string          `placeholder:"NAMESPACE" help:"Do not evict the pods of this namespace."`
	Unmanaged    []string          `placeholder:"NAMESPACE" help:"Evict pods without a controller, which are lost."`
	Delete       map[string]string `placeholder:"NAMESPACE=REASON" mapsep:"none" help:"Bypass PodDisruptionBudgets."`
	MustFinish   []string          `placeholder:"SELECTOR" sep:"none" help:"Leave a node alone while such pods run."`
}

// suggestNoDrain returns the user's command with --no-drain in place of the drain flags that
// conflict with it. It drops --confirm, because the new command must be confirmed again.
func (a *app) suggestNoDrain() advice.Command {
	command := []string{"ncnctl"}
	for i := 0; i < len(a.args); i++ {
		arg := a.args[i]
		switch {
		case arg == "--confirm":
			i++
		case strings.HasPrefix(arg, "--confirm="):
		case !strings.HasPrefix(arg, "--drain-") || strings.HasPrefix(arg, "--drain-must-finish"):
			command = append(command, arg)
		case !strings.Contains(arg, "=") && arg != "--drain-keep-empty-dir":
			i++ // the flag's value
		}
	}
	return advice.Command{Line: shellJoin(append(command, "--no-drain")), Remark: "all pods are down meanwhile"}
}

// toDrainArgs converts the flags to [ncn.DrainArgs]. It returns nil if none was given.
func (d drainFlags) toDrainArgs() (*ncn.DrainArgs, error) {
	if len(d.Skip)+len(d.Delete)+len(d.Unmanaged)+len(d.MustFinish) == 0 && d.GracePeriod == nil && !d.KeepEmptyDir {
		return nil, nil
	}
	rules := map[string]kube.Rule{}
	for namespace, reason := range d.Delete {
		rules[namespace] = kube.Rule{Action: kube.Delete, Reason: reason}
	}
	for _, namespace := range d.Skip {
		if rules[namespace].Action == kube.Delete {
			return nil, lifecycle.Invalid.Errorf("namespace %s is named for skip and for delete: choose one", namespace)
		}
		rules[namespace] = kube.Rule{Action: kube.Skip}
	}
	for _, namespace := range d.Unmanaged {
		rule := rules[namespace]
		rule.Unmanaged = true
		rules[namespace] = rule
	}
	policy := kube.Policy{EmptyDir: !d.KeepEmptyDir, Namespaces: rules, MustFinish: d.MustFinish}
	if d.GracePeriod != nil {
		policy.GracePeriod = new(lifecycle.Duration(time.Duration(*d.GracePeriod) * time.Second))
	}
	return &ncn.DrainArgs{Policy: policy}, nil
}

type drainCmd struct {
	nodeJob
	Drain  drainFlags  `embed:""`
	Policy policyFlags `embed:""`
}

// Help shows examples.
func (*drainCmd) Help() string {
	return "--dry-run shows which pods would be evicted, and which would block the drain. " +
		"timeouts.drain in the site file limits the wait; default: 15m.\n\n" + formatExamples(
		"drain ncn-w001 --dry-run",
		"drain ncn-w001 --delete 'ci=the builds start again'",
	) + stopHelp
}

// Run drains the nodes, or predicts the result.
func (c *drainCmd) Run(ctx context.Context, a *app, s *site.Site) error {
	args, err := c.Drain.toDrainArgs()
	switch {
	case err != nil:
		return err
	case c.DryRun:
		return c.printDryRun(ctx, a, s, args)
	}
	return c.submitSpec(ctx, a, ncn.Spec{Op: ncn.OpDrain, Drain: args, Policy: c.Policy.toPolicy()})
}

func (c *drainCmd) printDryRun(ctx context.Context, a *app, s *site.Site, args *ncn.DrainArgs) error {
	hosts, err := c.resolveHosts(ctx, s)
	if err != nil {
		return err
	}
	spec := ncn.Spec{Op: ncn.OpDrain, Hosts: hosts, Drain: args, Policy: c.Policy.toPolicy()}
	if err := c.checkFlags.addToSpec(&spec); err != nil {
		return err
	}
	preview, err := s.Jobs().Preview(ctx, spec)
	if err != nil {
		return err
	}

	var predictions []*kube.Prediction
	var refusal error
	for _, host := range hosts {
		p, err := ncn.PredictDrain(ctx, s.NCN.Host(host), ncn.Spec{Drain: args})
		if err != nil {
			return err
		}
		predictions = append(predictions, p)
		if _, isDeferred := preview.Schedule.Deferred[host]; !isDeferred {
			refusal = cmp.Or(refusal, p.RefusalError())
		}
	}

	details := ncn.PreviewDetailsOf(preview)
	data := map[string]any{"cluster": s.File.Cluster, "predictions": predictions, "details": details}
	err = a.printInOutputFormat(data, func() {
		for _, n := range details.Nodes {
			a.stdout.printField("Checks for "+n.Node, strings.Join(n.Checks, ", "))
		}
		for _, p := range predictions {
			a.printDrainPrediction(p)
		}
		printDeferrals(a.stdout, preview.Job)
	})
	if err != nil {
		return err
	}
	if refusal != nil {
		return errorWithAdvice(refusal, "ncnctl drain --help")
	}
	return a.dryRunError(preview)
}

func (a *app) printDrainPrediction(p *kube.Prediction) {
	cordon := "not cordoned"
	if p.Cordoned {
		cordon = "cordoned by " + p.CordonedBy
	}
	a.stdout.printf("%s is %s", p.Node, cordon)
	pods := [][]string{{"POD", "OWNER", "ACTION", "REASON"}}
	budgets := [][]string{{"PDB", "ALLOWED", "HEALTHY", "DESIRED", "PODS"}}
	for _, f := range p.Pods {
		pods = append(pods, podPredictionRow(f))
		for _, b := range f.Budgets {
			name, allowed := f.Pod.Namespace+"/"+b.Name, strconv.Itoa(b.Allowed)
			if !slices.ContainsFunc(budgets, func(row []string) bool { return row[0] == name }) {
				budgets = append(budgets,
					[]string{name, allowed, strconv.Itoa(b.Healthy), strconv.Itoa(b.Desired), strconv.Itoa(b.Expected)})
			}
		}
	}
	for _, rows := range [][][]string{pods, budgets} {
		if len(rows) > 1 {
			a.stdout.printTable(rows)
			a.stdout.printBlankLine()
		}
	}
	if p.IsNodeDrained() {
		fmt.Fprintln(a.stdout, "Nothing is left to evict.")
	}
}

func podPredictionRow(prediction kube.PodPrediction) []string {
	action, reason := string(prediction.Action), prediction.Reason
	if prediction.Blocked {
		action += ", waits"
	}
	if len(prediction.LocalData) > 0 && prediction.Action != kube.BehaviorRefuse {
		reason = joinNonEmpty("; ", reason, "loses the data of "+strings.Join(prediction.LocalData, ", "))
	}
	return []string{prediction.Pod.String(), prediction.Owner, action, reason}
}

// printEvictionPolicy tells the user what a drain does to pods. args may be nil.
func printEvictionPolicy(w *console, args *ncn.DrainArgs) {
	if args != nil && len(args.MustFinish) > 0 {
		w.printf("Must finish first: the pods that match %s", strings.Join(args.MustFinish, " or "))
	}
	if args != nil && args.Default.Action == kube.Skip {
		w.printf("WARNING: nothing is evicted. The pods go down with their node, " +
			"regardless of PodDisruptionBudgets.")
		return
	}
	data := "the data of their emptyDir volumes is lost"
	if args != nil && !args.EmptyDir {
		data = "a pod with data in emptyDir volumes is refused"
	}
	w.printf("Evicted: all pods except DaemonSet pods; %s", data)
	if args == nil {
		return
	}
	for _, namespace := range slices.Sorted(maps.Keys(args.Namespaces)) {
		rule := args.Namespaces[namespace]
		if rule.Unmanaged {
			w.printf("Evicted, and not started again: the pods without a controller in %s", namespace)
		}
		switch rule.Action {
		case kube.Skip:
			w.printf("Not evicted: the pods in namespace %s", namespace)
		case kube.Delete:
			w.printf("Deleted despite PodDisruptionBudgets: the pods in namespace %s: %s",
				namespace, rule.Reason)
		}
	}
}

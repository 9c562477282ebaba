package ncn

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn/internal/script"
)

// Patch is the built-in [Action] that installs all updates with apt, dnf or zypper, in the phase
// [Drained]. Request it with [Spec.Actions]. A site's own action or check of this name replaces it,
// and a platform that boots images does not have it.
//
// It downloads while the node is in service, and is not needed if there is nothing to install. It
// fails if a repository does not respond. Planning, even for a preview, refreshes the package lists.
// The node's message in the job names the packages that have changed or are held back.
//
// On a master or worker, it refuses another minor version of the kubelet, kubeadm, containerd or
// CRI-O, unless the parameter "minor-upgrades" is true.
const Patch = "patch"

const (
	minorUpgradesParam = "minor-upgrades"
	installStep        = "install"
	packagesPrefix     = "packages: " // begins the last line of patch.sh
)

// ownActions returns the site's actions, and the built-in ones that it has not replaced.
func (s *boundSite) ownActions() []Action {
	isPatch := func(entry scope) bool { return entry.name == Patch }
	entries := slices.Concat(mapScopes(s.Actions), mapScopes(s.Checks), mapScopes(s.Platform.Actions))
	if slices.ContainsFunc(entries, isPatch) || s.Platform.Boot != nil {
		return s.Actions
	}
	return append(slices.Clip(s.Actions), Action{
		Name: Patch, Phase: Drained, Applies: OnRequest, Ops: []Op{OpMaintain, OpReboot}, Do: patchWork{},
	})
}

type patchWork struct{}

// Plan returns the line that lists the updates.
func (patchWork) Plan(ctx context.Context, t Task) (json.RawMessage, error) {
	isAlone := len(t.Spec.Actions)+len(t.Spec.Checks) == 1 // ncnctl's --set goes to all of them
	for key := range t.Params {
		if key != minorUpgradesParam && isAlone {
			return nil, lifecycle.Invalid.Errorf("it has no parameter %.50q, only %s", key, minorUpgradesParam)
		}
	}
	if t.ChangesFirst {
		return nil, nil
	}

	out, err := t.Host.Exec(ctx, patchCommand("list", t.Node, t.Params))
	line := findPackagesLine(string(out.Stdout))
	switch {
	case err != nil:
		return nil, err
	case strings.HasPrefix(line, packagesPrefix+"0 "):
		return nil, NotNeeded.Errorf("%s", line)
	}
	return json.Marshal(line)
}

// Steps returns the installation. downloadSteps has the download, which belongs to an earlier phase.
func (patchWork) Steps(t Task, _ json.RawMessage) (steps, final []lifecycle.Step) {
	t.Name, t.Params = Patch+"."+installStep, patchParams(installStep, t.Node, t.Params)
	steps, _ = Script{Run: script.Patch}.Steps(t, nil)
	steps[0].ID, steps[0].Summary = installStep, "install the updates"
	return steps, nil
}

func patchParams(mode string, node lifecycle.Node, params map[string]any) map[string]any {
	allowsMinor, _ := strconv.ParseBool(fmt.Sprint(params[minorUpgradesParam]))
	return map[string]any{"mode": mode, "guard": node.Role.InKubernetes() && !allowsMinor}
}

func patchCommand(mode string, node lifecycle.Node, params map[string]any) lifecycle.Command {
	args, _ := script.FormatArgs(node.Name, patchParams(mode, node, params)) // the values are single words
	cmd := script.NewCommand("action."+Patch+"."+mode, script.Patch, args)
	cmd.ReadOnly = mode == "list"
	return cmd
}

// downloadSteps returns the step that fetches the updates, if the plan installs any.
func (r *runbook) downloadSteps() []lifecycle.Step {
	i := slices.IndexFunc(r.facts.Actions, func(a plannedAction) bool { return a.BuiltIn && a.isPending() })
	if i < 0 {
		return nil
	}
	t := r.newTask(r.facts.Actions[i].selected)
	return []lifecycle.Step{{
		ID: "download", Summary: "download the updates", Effect: lifecycle.Idempotent, Timeout: defaultActionTimeout,
		Do: func(ctx context.Context) error {
			_, err := t.Host.Exec(ctx, patchCommand("download", t.Node, t.Params))
			return err
		},
	}}
}

// downloadAhead implements [rollout.Rollout.Prepare]. It ignores errors, because the node's run
// repeats the download, which is quick once the files are there.
func (b batch) downloadAhead(ctx context.Context, m batchMember) {
	i := slices.IndexFunc(b.selection.Actions, func(a selected) bool { return a.BuiltIn })
	if i < 0 || b.selection.Actions[i].isWaivedBy(b.spec.waiversOf(m.Host)) {
		return
	}
	node, err := b.site.findNode(ctx, m.Host)
	table, tableErr := disruption.Read(ctx, b.site.lockStore())
	if cmp.Or(err, tableErr) == nil && table.Lock(node.Name) == nil && table.Holder(node.Name) == nil {
		_, _ = b.site.Host(m.Host).Exec(ctx, patchCommand("download", node, b.selection.Actions[i].Params))
	}
}

// findPackagesLine returns the last line of patch.sh in a text, or "".
func findPackagesLine(text string) string {
	_, line, ok := strings.CutLast(text, packagesPrefix)
	if !ok {
		return ""
	}
	return packagesPrefix + printable.SanitizeLine(strings.TrimSpace(line), 1000)
}

// plannedPackages returns what planning has found out about the node's updates, or "".
func (f planFacts) plannedPackages() (line string) {
	for _, a := range f.Actions {
		if a.BuiltIn && json.Unmarshal(a.Facts, &line) != nil {
			return findPackagesLine(a.LeftOut)
		}
	}
	return line
}

// packagesOfRun returns which packages a run has changed and held back, or "".
func packagesOfRun(run journal.Status) (line string) {
	for _, s := range run.Steps {
		isInstalled := s.ID == stepid.ActionPrefix+Patch+"/"+installStep && s.Outcome != lifecycle.OutcomeFailed
		if isInstalled || s.ID == idleStep || s.ID == "without-"+Patch {
			line = findPackagesLine(s.Summary + s.Message)
		}
	}
	return line
}

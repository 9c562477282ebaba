package ncn

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn/internal/script"
)

// Patch is the built-in [Action] that installs all updates with apt, dnf or zypper, in the phase
// [Drained]. Request it with [Spec.Actions]. A site's own action or check of this name replaces it,
// and a platform that boots images does not have it.
//
// It downloads while the node is in service, and is not needed if there is nothing to install. It
// fails if a repository does not respond. Planning refreshes the package lists, even for a preview.
// [NodePreview].Packages lists the pending packages, and job.HostStatus.Packages the changed ones.
//
// On a master or worker, it refuses another minor version of the kubelet, kubeadm, containerd or
// CRI-O, unless the parameter "minor-upgrades" is true. Through pods, it refuses a node on which
// SELinux is enforcing.
const Patch = "patch"

const (
	minorUpgradesParam = "minor-upgrades"

	// The modes of patch.sh. The last two are also the IDs of their steps.
	listMode     = "list"
	downloadMode = "download"
	installMode  = "install"
)

// ownActions returns the site's actions, and the built-in ones that it has not replaced.
func (s *boundSite) ownActions() []Action {
	isPatch := func(entry scope) bool { return entry.name == Patch }
	entries := slices.Concat(
		mapScopes(s.Actions), mapScopes(s.Checks), mapScopes(s.Platform.Actions), mapScopes(s.Platform.Checks))
	if slices.ContainsFunc(entries, isPatch) || s.Platform.Boot != nil {
		return s.Actions
	}
	return append(slices.Clip(s.Actions), Action{
		Name: Patch, Phase: Drained, Applies: OnRequest, Ops: []Op{OpMaintain, OpReboot}, Do: patchWork{},
	})
}

// patchWork is the [Work] of [Patch]. Its facts are a [journal.Packages].
type patchWork struct{}

// Plan lists the updates. It returns facts even with NotNeeded, because packages may be held back.
func (patchWork) Plan(ctx context.Context, t Task) (json.RawMessage, error) {
	if err := checkPatchParams(t); err != nil {
		return nil, err
	}
	if err := t.site.checkRunnerFitsPatch(ctx, t.Node.Name); err != nil {
		return nil, err
	}
	if t.ChangesFirst {
		return nil, nil
	}

	out, err := t.Host.Exec(ctx, patchCommand(listMode, t.Node, t.Params))
	if err != nil {
		return nil, err
	}
	packages, ok := script.ParsePackages(string(out.Stdout))
	if !ok {
		return nil, lifecycle.Internal.Errorf("the list of updates cannot be read: %.200q", out.Stdout)
	}

	facts, _ := json.Marshal(packages) // plain data
	if len(packages.Pending) == 0 {
		return facts, NotNeeded.Errorf("packages: %s", packages)
	}
	return facts, nil
}

// checkPatchParams rejects a parameter that would have no effect. ncnctl's --set gives each
// parameter to all named actions and checks, so it may be meant for another one.
func checkPatchParams(t Task) error {
	for _, key := range slices.Sorted(maps.Keys(t.Params)) {
		mayUseKey := func(other Use) bool {
			_, hasKey := other.Params[key]
			return hasKey && other.Name != Patch && !isOptionalBuiltIn(other)
		}
		if key != minorUpgradesParam && !slices.ContainsFunc(slices.Concat(t.Spec.Actions, t.Spec.Checks), mayUseKey) {
			return lifecycle.Invalid.Errorf("it has no parameter %.50q, only %s", key, minorUpgradesParam)
		}
	}
	_, err := allowsMinorUpgrades(t.Params)
	return err
}

func allowsMinorUpgrades(params map[string]any) (bool, error) {
	value, isSet := params[minorUpgradesParam]
	allows, err := strconv.ParseBool(fmt.Sprint(value))
	if isSet && err != nil {
		return false, lifecycle.Invalid.Errorf("%s is %.50q; use true or false", minorUpgradesParam, fmt.Sprint(value))
	}
	return allows, nil
}

// Steps returns the installation. downloadSteps has the download, which belongs to an earlier
// phase.
func (patchWork) Steps(t Task, facts json.RawMessage) (steps, final []lifecycle.Step) {
	t.Name, t.Params = Patch+"."+installMode, patchParams(installMode, t.Node, t.Params)
	work, _ := Script{Run: script.Patch}.bindToTask(t) // the parameters are single words
	work.OnSuccess = func(ctx context.Context, output string, isRetry bool) {
		packages, _ := script.ParsePackages(output)
		if planned := decodePackages(facts); isRetry && planned != nil {
			// A failed attempt reports nothing, although it may have installed most of the updates.
			isHeld := func(name string) bool { return slices.Contains(packages.Held, name) }
			all := append(packages.Changed, slices.DeleteFunc(planned.Pending, isHeld)...)
			packages.Changed = slices.Compact(slices.Sorted(slices.Values(all)))
		}
		data, _ := json.Marshal(packages) // plain data
		engine.SetStepData(ctx, data)
	}

	return []lifecycle.Step{{
		ID: installMode, Summary: "install the updates", Effect: lifecycle.OneShot, Timeout: work.Timeout,
		Done: work.IsDone, Do: work.Do,
	}}, nil
}

func patchParams(mode string, node lifecycle.Node, params map[string]any) map[string]any {
	allowsMinor, _ := allowsMinorUpgrades(params) // Plan reports the error
	return map[string]any{"mode": mode, "guard": node.Role.InKubernetes() && !allowsMinor}
}

func patchCommand(mode string, node lifecycle.Node, params map[string]any) lifecycle.Command {
	args, _ := script.FormatArgs(node.Name, patchParams(mode, node, params)) // the values are single words
	cmd := script.NewCommand("action."+Patch+"."+mode, script.Patch, args)
	cmd.ReadOnly = mode == listMode
	return cmd
}

// builtInPatch returns the plan's [Patch], or zero.
func (f ownFacts) builtInPatch() plannedAction {
	if i := slices.IndexFunc(f.Actions, func(a plannedAction) bool { return a.BuiltIn }); i >= 0 {
		return f.Actions[i]
	}
	return plannedAction{}
}

// downloadSteps returns the step that fetches the updates, if the plan installs any. A node that is
// already out of service gains nothing by it, and an earlier installation may still be running.
func (r *runbook) downloadSteps() []lifecycle.Step {
	patch := r.facts.builtInPatch()
	if !patch.BuiltIn || !patch.isPending() || r.facts.isUnverified() {
		return nil
	}

	t := r.newTask(patch.selected)
	return []lifecycle.Step{{
		ID: downloadMode, Summary: "download the updates", Effect: lifecycle.Idempotent, Timeout: defaultActionTimeout,
		Help: "Check the node's repositories and its free disk space, then continue the job.",
		Do: func(ctx context.Context) error {
			cmd := patchCommand(downloadMode, t.Node, t.Params)
			if r.hasFreshLists(ctx, patch) {
				cmd.Args = append(cmd.Args, "listed=true")
			}
			_, err := t.Host.Exec(ctx, cmd)
			return err
		},
	}}
}

// newDownloadAhead returns rollout.Rollout.Prepare, or nil. With a condition, only planning can
// tell which nodes are to be touched.
func (b batch) newDownloadAhead() func(ctx context.Context, host string) {
	i := slices.IndexFunc(b.selection.Actions, func(a selected) bool { return a.BuiltIn })
	if i < 0 || b.spec.If != "" {
		return nil
	}

	patch := b.selection.Actions[i]
	return func(ctx context.Context, host string) {
		if patch.isWaivedBy(b.spec.waiversOf(host)) {
			return
		}
		ctx, cancel := context.WithTimeout(ctx, defaultActionTimeout)
		defer cancel()
		if b.site.checkRunnerFitsPatch(ctx, host) != nil {
			return
		}

		// Errors are left to the node's run. It repeats the download, which is quick once the files
		// are there.
		node, err := b.site.findNode(ctx, host)
		table, tableErr := disruption.Read(ctx, b.site.lockStore())
		if cmp.Or(err, tableErr) == nil && table.Lock(node.Name) == nil && table.Holder(node.Name) == nil {
			_, _ = b.site.host(host).Exec(ctx, patchCommand(downloadMode, node, patch.Params))
		}
	}
}

// withHeldPackages makes a step that stands for the action record the packages, if it is a [Patch]
// that has nothing to install.
func (a plannedAction) withHeldPackages(s lifecycle.Step) lifecycle.Step {
	if do := s.Do; a.BuiltIn && a.LeftOut != "" {
		s.Do = func(ctx context.Context) error {
			engine.SetStepData(ctx, a.Facts)
			return do(ctx)
		}
	}
	return s
}

// packagesOfRun returns the packages that a run has changed and held back, or nil.
func packagesOfRun(run journal.Status) *journal.Packages {
	ids := []string{stepid.ActionPrefix + Patch + "/" + installMode, leftOutPrefix + Patch, idleStep}
	for _, s := range run.Steps {
		if slices.Contains(ids, s.ID) && len(s.Data) > 0 {
			return decodePackages(s.Data)
		}
	}
	return nil
}

func decodePackages(data json.RawMessage) (packages *journal.Packages) {
	_ = json.Unmarshal(data, &packages) // fails only if there is no data
	return packages
}

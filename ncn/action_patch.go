package ncn

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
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

// Steps returns the installation. The download belongs to an earlier phase, so the runbook adds it.
func (patchWork) Steps(t Task, facts json.RawMessage) (steps, final []lifecycle.Step) {
	t.Name, t.Params = Patch+"."+installMode, patchParams(installMode, t.Node, t.Params)
	work, _ := Script{Run: script.Patch}.bindToTask(t) // the parameters are single words
	work.OnSuccess = func(ctx context.Context, output string, isRetry bool) {
		packages, _ := script.ParsePackages(output)
		if planned := decodePackages(facts); isRetry && planned != nil {
			// A failed attempt reports nothing, although it may have installed most of the updates.
			isHeld := func(name string) bool { return slices.Contains(packages.Held, name) }
			all := slices.Concat(packages.Changed, slices.DeleteFunc(planned.Pending, isHeld))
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

func decodePackages(data json.RawMessage) (packages *journal.Packages) {
	_ = json.Unmarshal(data, &packages) // fails only if there is no data
	return packages
}

// checkRunnerFitsPatch refuses [Patch] through pods where SELinux enforces. A command keeps the
// container's domain there, in which the scripts of packages can fail halfway through an update.
func (s *boundSite) checkRunnerFitsPatch(ctx context.Context, host string) error {
	if !s.runsThroughKubelet(ctx) {
		return nil
	}

	out, err := s.host(host).Exec(ctx, lifecycle.Command{Name: "ncn.selinux", Script: script.SELinux, ReadOnly: true})
	if err != nil {
		return err
	}
	if strings.TrimSpace(string(out.Stdout)) != "0" {
		return lifecycle.Precondition.Errorf("SELinux is enforcing, so packages cannot be updated safely through " +
			"pods; use a site that logs in to its nodes, or define the action patch yourself")
	}
	return nil
}

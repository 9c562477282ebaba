// Package advice renders a job's advice as ncnctl commands, for both ncnctl and the server.
// UpdatedSpec applies an operator's decisions to the job, and StepName names steps in messages.
package advice

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// Render returns a job's advice as hints and command lines. format builds a command line from
// ncnctl arguments. Set movesJournal if a handover to another node must move the journal.
func Render(s job.Status, movesJournal bool, format func(args ...string) string) (t Text) {
	failed := slices.DeleteFunc(slices.Clone(s.Hosts), func(h job.HostStatus) bool { return !h.State.IsFailure() })
	for _, a := range s.Advice {
		var command Command
		switch a.Remedy {
		case job.RemedyCheck, job.RemedyOtherProgram:
			if len(failed) == 1 && a.Host == "" { // the job's only error already names the step
				a.Step = ""
			}
			a.Step = nameStepOf(s.Hosts, a.Step)
			t.Hints = append(t.Hints, Hint(a))
		case job.RemedySetOption:
			t.Hints = append(t.Hints, OptionHint(a.Options))
		default:
			command = remedyCommand(s, a, movesJournal, format)
		}
		t.add(a, command)
	}

	t.Hints = slices.Compact(t.Hints)
	t.Alternatives = slices.DeleteFunc(t.Alternatives, func(commands []Command) bool { return len(commands) == 0 })
	return t
}

// remedyCommand returns the command that applies a remedy, or a zero Command if there is none.
func remedyCommand(s job.Status, a job.Advice, movesJournal bool, format func(args ...string) string) Command {
	args, remark := remedyArguments(s, a, movesJournal)
	isJobIDMissing := len(args) > 1 && args[1] == "" // as in a dry run, or in the advice on a node
	if args == nil || isJobIDMissing {
		return Command{}
	}

	// Only retries and cancellations have reasons that can precede ", run".
	isRetry := a.Remedy == job.RemedyContinue && a.Conditional
	return Command{Line: format(args...), Remark: remark, HasClause: isRetry || a.Remedy == job.RemedyCancel}
}

// remedyArguments returns the ncnctl arguments that apply a remedy, or nil if there are none.
func remedyArguments(s job.Status, a job.Advice, movesJournal bool) (args []string, remark string) {
	id := cmp.Or(a.Job, s.ID)
	switch a.Remedy {
	case job.RemedyDetail:
		args = []string{"show", cmp.Or(a.Job, a.Host, id)}
	case job.RemedyReadRun:
		args = []string{"logs", a.Run}
	case job.RemedyContinue:
		args = []string{"continue", id}
	case job.RemedySkip:
		return []string{"skip", id, a.Host, "--reason", a.Reason}, ""
	case job.RemedyCancel:
		args = []string{"cancel", id}
	case job.RemedyHandOver:
		if !movesJournal {
			return []string{"continue", id}, "on another node"
		}
		args = []string{"move", cmp.Or(a.Host, "NODE")}
	case job.RemedyUpdate:
		old, oldErr := job.SpecOf[ncn.Spec](s)
		spec, err := job.SpecOf[ncn.Spec](job.Status{Kind: a.Kind, Spec: a.Spec})
		if oldErr == nil && err == nil {
			args = append([]string{"continue", id}, listAddedFlags(old.WithConsent(nil), spec)...)
		}
	case job.RemedySubmit:
		return submitArguments(s, a)
	}
	return args, a.Reason
}

// submitArguments returns the ncnctl arguments that start the advised job.
func submitArguments(s job.Status, a job.Advice) (args []string, remark string) {
	spec, err := job.SpecOf[ncn.Spec](job.Status{Kind: a.Kind, Spec: a.Spec})
	if err != nil {
		return nil, ""
	}

	args = Arguments(spec)
	omissions := describeOmissions(spec)
	remark = join("; ", a.Reason, omissions)

	// A job that replaces this one must not run outside its windows, or evict pods that it
	// protects. The placeholder makes the command fail until it is completed.
	replacesJob := a.Host == "" && s.ID != ""
	if replacesJob && args != nil && omissions != "" {
		args = append(args, "FLAGS")
		remark += " in place of FLAGS"
	}
	return args, remark
}

// RenderRefusal is like Render, for a request that was refused before it became a job. repeat
// returns the original command line with its consent flags replaced by args.
func RenderRefusal(list []job.Advice, format, repeat func(args ...string) string) (t Text) {
	for _, a := range list {
		spec, err := job.SpecOf[ncn.Spec](job.Status{Kind: a.Kind, Spec: a.Spec})
		switch {
		case err != nil:
			t.Hints = append(t.Hints, Hint(a))
		case len(spec.Consent) > 0:
			t.add(a, Command{Line: repeat(ConsentFlags(spec)...), Remark: a.Reason})
		default:
			t.add(a, Command{Line: format(Arguments(spec)...), Remark: a.Reason})
		}
	}
	return t
}

// Hint returns the text of advice that has no command.
func Hint(a job.Advice) string { return join(": ", a.Host, a.Step, a.Reason) }

func join(separator string, parts ...string) string {
	return strings.Join(slices.DeleteFunc(parts, func(p string) bool { return p == "" }), separator)
}

// Subcommand returns the words of the command that runs an operation.
func Subcommand(op ncn.Op) []string {
	if state, ok := strings.CutPrefix(string(op), "power-"); ok {
		return []string{"power", state}
	}

	withOwnCommand := []ncn.Op{
		ncn.OpRebuild, ncn.OpReboot, ncn.OpUpgrade, ncn.OpRollback, ncn.OpMaintain, ncn.OpDrain, ncn.OpUncordon,
		ncn.OpUnlock, ncn.OpBackup, ncn.OpRestore,
	}
	if slices.Contains(withOwnCommand, op) {
		return []string{string(op)}
	}
	return []string{"step", string(op)}
}

// Arguments returns the ncnctl arguments that submit spec. It returns nil if the spec's actions and
// checks have different parameters, because --set applies to all of them.
func Arguments(spec ncn.Spec) []string {
	args := append(Subcommand(spec.Op), spec.Hosts...)
	add := func(flag, value string) {
		if value != "" {
			args = append(args, flag, value)
		}
	}

	add("--image", formatImage(spec.Image))
	add("--worker-image", formatImage(spec.WorkerImage))
	add("--storage-image", formatImage(spec.StorageImage))
	add("--configuration", spec.Configuration)
	add("--storage-configuration", spec.StorageConfiguration)
	add("--force", spec.Force)
	add("--if", spec.If)

	for _, use := range spec.Actions {
		add("--action", use.Name)
	}
	for _, use := range spec.Checks {
		add("--check", use.Name)
	}
	if uses := slices.Concat(spec.Actions, spec.Checks); len(uses) > 0 {
		params := uses[0].Params
		if slices.ContainsFunc(uses, func(u ncn.Use) bool { return !reflect.DeepEqual(u.Params, params) }) {
			return nil
		}
		for _, key := range slices.Sorted(maps.Keys(params)) {
			add("--set", key+"="+formatValue(params[key]))
		}
	}

	policy, _ := policyFlags(spec.Policy)
	return slices.Concat(args, policy, ConsentFlags(spec))
}

// policyFlags returns the flags for a policy, and the settings that they leave out.
func policyFlags(p rollout.Policy) (args []string, rest rollout.Policy) {
	add := func(flag string, value any) {
		if !reflect.ValueOf(value).IsZero() {
			args = append(args, flag, fmt.Sprint(value))
		}
	}
	add("--max-concurrent", p.MaxConcurrent)
	add("--max-unavailable", p.MaxUnavailable)
	add("--max-per-zone", p.MaxPerGroup)
	add("--canary", p.Canary)
	add("--wave", p.Waves.Size)
	add("--soak", time.Duration(p.Waves.Soak))
	add("--failure-budget", p.Budget.Total)
	if p.Serial {
		args = append(args, "--zone-by-zone")
	}

	rest = p
	rest.MaxConcurrent = 0
	rest.MaxUnavailable = rollout.IntOrPercent{}
	rest.MaxPerGroup = 0
	rest.Canary = 0
	rest.Waves = rollout.Waves{}
	rest.Budget.Total = rollout.IntOrPercent{}
	rest.Serial = false
	return args, rest
}

// describeOmissions names the settings of a spec for which [Arguments] has no flags.
func describeOmissions(spec ncn.Spec) string {
	_, omittedPolicy := policyFlags(spec.Policy)
	settings := map[string]bool{
		"drain flags":  spec.Drain != nil,
		"schedule":     !reflect.ValueOf(omittedPolicy).IsZero(),
		"docs":         spec.Docs != "",
		"paths":        len(spec.Paths) > 0,
		"global data":  len(spec.GlobalData) > 0,
		"validation":   spec.Validate != nil,
		"boot timeout": spec.BootTimeout != 0,
	}

	var names []string
	for name, isSet := range settings {
		if isSet {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return ""
	}
	slices.Sort(names)
	return "add the job's " + strings.Join(names, ", ")
}

func formatImage(image *ncn.ImageRef) string {
	if image == nil {
		return ""
	}
	return image.Path + ":" + image.Version
}

// formatValue formats a parameter the way --set parses it: as JSON, or else as plain text.
func formatValue(value any) string {
	if text, ok := value.(string); ok && !json.Valid([]byte(text)) {
		return text
	}
	text, _ := json.Marshal(value) // the value was read from JSON
	return string(text)
}

// ShellJoin quotes words and joins them into a shell command line. Use it for every suggested
// command, because loss IDs come from the node and cannot be trusted.
func ShellJoin(list []string) string {
	const plain = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_./:=,@+"
	var quoted []string
	for _, w := range list {
		if w == "" || strings.Trim(w, plain) != "" {
			w = "'" + strings.ReplaceAll(w, "'", `'\''`) + "'"
		}
		quoted = append(quoted, w)
	}
	return strings.Join(quoted, " ")
}

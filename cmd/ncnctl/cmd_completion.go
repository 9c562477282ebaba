package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

type completionCmd struct {
	Shell string `arg:"" help:"bash, zsh or fish." enum:"bash,zsh,fish"`
}

// completionScripts holds the completion script for each shell. The scripts call this program on
// every completion, so node and job names are always current.
var completionScripts = map[string]string{
	"bash": `_ncnctl() {
    local IFS=$'\n'
    COMPREPLY=($("${COMP_WORDS[0]}" complete -- "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null))
}
complete -o default -F _ncnctl ncnctl
`,
	"zsh": `#compdef ncnctl
_ncnctl() { compadd -- ${(f)"$("${words[1]}" complete -- "${(@)words[2,CURRENT]}" 2>/dev/null)"} || _files }
compdef _ncnctl ncnctl
`,
	"fish": `function _ncnctl
    set -l words (commandline -opc)
    $words[1] complete -- $words[2..-1] (commandline -ct) 2>/dev/null | string match -r '.+'
    or __fish_complete_path (commandline -ct)
end
complete -c ncnctl -f -a '(_ncnctl)'
`,
}

// Help shows how to load the script.
func (*completionCmd) Help() string {
	return "To load the script in bash: source <(ncnctl completion bash)"
}

// Run prints the script.
func (c *completionCmd) Run(a *app) error {
	_, err := fmt.Fprint(a.stdout, completionScripts[c.Shell])
	return err
}

type completeCmd struct {
	Words []string `arg:"" optional:"" help:"The words after the program's name. The last one is completed."`
}

// Run prints the possible completions of the last word, one on each line.
func (c *completeCmd) Run(ctx context.Context, a *app, root *kong.Node) error {
	if len(c.Words) == 0 {
		return nil
	}
	last := c.Words[len(c.Words)-1]
	for _, word := range a.listCompletions(ctx, root, c.Words[:len(c.Words)-1], last) {
		if strings.HasPrefix(word, last) {
			fmt.Fprintln(a.stdout, sanitizeLine(word))
		}
	}
	return nil
}

// partialCommand describes the part of a command line that has been typed.
type partialCommand struct {
	command     *kong.Node
	flags       []*kong.Flag // includes the flags of the command's parents
	pendingFlag *kong.Flag   // the flag whose value is the next word, or nil
	argCount    int          // number of positional arguments
}

// parsePartialCommand reads the typed words. It also applies --site, so that names are completed
// from the right site.
func (a *app) parsePartialCommand(root *kong.Node, words []string) partialCommand {
	typed := partialCommand{command: root, flags: slices.Clone(root.Flags)}
	for _, word := range words {
		if file, ok := strings.CutPrefix(word, "--site="); ok {
			a.Site = file
		}

		child := slices.IndexFunc(typed.command.Children, func(n *kong.Node) bool { return n.Name == word })
		switch {
		case typed.pendingFlag != nil && word == "=": // bash splits --flag=value into three words
		case typed.pendingFlag != nil:
			if typed.pendingFlag.Name == "site" {
				a.Site = word
			}
			typed.pendingFlag = nil
		case strings.HasPrefix(word, "-"):
			typed.pendingFlag = findValueFlag(typed.flags, word)
		case child >= 0:
			typed.command = typed.command.Children[child]
			typed.flags = append(typed.flags, typed.command.Flags...)
			typed.argCount = 0
		default:
			typed.argCount++
		}
	}
	return typed
}

// findValueFlag returns the flag that word names, or nil if it is unknown or takes no value.
func findValueFlag(flags []*kong.Flag, word string) *kong.Flag {
	i := slices.IndexFunc(flags, func(f *kong.Flag) bool {
		isShortForm := f.Short != 0 && word == "-"+string(f.Short)
		return word == "--"+f.Name || isShortForm
	})
	if i < 0 || flags[i].IsBool() {
		return nil
	}
	return flags[i]
}

// listCompletions returns the candidates for the last word of a command line.
func (a *app) listCompletions(ctx context.Context, root *kong.Node, preceding []string, last string) []string {
	typed := a.parsePartialCommand(root, preceding)
	switch {
	case typed.pendingFlag != nil:
		return a.listFlagValues(ctx, typed.pendingFlag)
	case strings.HasPrefix(last, "-"):
		return listFlagNames(typed.flags)
	case typed.command.Name == "help" && typed.argCount == 0:
		return a.listCompletions(ctx, typed.command.Parent, nil, last)
	}
	return a.listSubcommandsAndArguments(ctx, typed)
}

func (a *app) listFlagValues(ctx context.Context, flag *kong.Flag) []string {
	switch {
	case flag.Enum != "":
		return flag.EnumSlice()
	case flag.Name == "action", flag.Name == "check":
		return a.listActionOrCheckNames(flag.Name)
	}
	return a.listNodeAndJobNames(ctx, flag.Name)
}

func listFlagNames(flags []*kong.Flag) (names []string) {
	for _, f := range flags {
		if !f.Hidden {
			names = append(names, "--"+f.Name)
		}
	}
	return names
}

func (a *app) listSubcommandsAndArguments(ctx context.Context, typed partialCommand) (words []string) {
	for _, child := range typed.command.Children {
		if !child.Hidden {
			words = append(words, child.Name)
		}
	}

	args := typed.command.Positional
	lastArgRepeats := len(args) > 0 && args[len(args)-1].IsCumulative()
	if typed.argCount >= len(args) && !lastArgRepeats {
		return words
	}

	arg := args[min(typed.argCount, len(args)-1)]
	if arg.Enum != "" {
		return arg.EnumSlice()
	}
	return append(words, a.listNodeAndJobNames(ctx, arg.Name)...)
}

// listActionOrCheckNames returns the site's values for the flag "action" or "check".
func (a *app) listActionOrCheckNames(flag string) []string {
	s, err := a.openSite()
	if err != nil {
		return nil
	}

	names := map[string][]string{}
	for _, action := range s.NCN.Actions {
		names["action"] = append(names["action"], action.Name)
	}
	if s.NCN.Platform.Boot == nil && !slices.Contains(names["action"], ncn.Patch) {
		names["action"] = append(names["action"], ncn.Patch)
	}
	for _, check := range s.NCN.Checks {
		names["check"] = append(names["check"], check.Name)
	}
	names["check"] = append(names["check"], "services")
	if s.NCN.Kube != nil {
		names["check"] = append(names["check"], "new-pods")
	}
	return names[flag]
}

// listNodeAndJobNames returns the node names and recent job IDs that can complete an argument or
// flag.
func (a *app) listNodeAndJobNames(ctx context.Context, arg string) (names []string) {
	if !slices.Contains([]string{"node", "confirm", "job"}, arg) {
		return nil
	}
	jobs, err := a.openJobService()
	if err != nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // the user is waiting at the prompt
	defer cancel()

	// A source that fails only offers no names.
	if arg == "job" {
		latest, _ := jobs.List(ctx, job.Filter{Limit: 50})
		for _, j := range latest {
			names = append(names, j.ID)
		}
	}
	nodes, _ := a.site.NCN.Inventory.Nodes(ctx)
	for _, n := range nodes {
		names = append(names, n.Name)
	}
	return names
}

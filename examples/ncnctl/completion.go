package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/ncnkit/lifecycle/job"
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

// listCompletions returns the words that can come after before.
func (a *app) listCompletions(ctx context.Context, node *kong.Node, before []string, last string) []string {
	flags := slices.Clone(node.Flags)
	var value *kong.Flag // the flag whose value is the next word
	args := 0
	for _, word := range before {
		if file, ok := strings.CutPrefix(word, "--site="); ok {
			a.Site = file
		}
		if value != nil {
			if word == "=" { // bash splits --flag=value into three words
				continue
			}
			if value.Name == "site" {
				a.Site = word
			}
			value = nil
			continue
		}
		if strings.HasPrefix(word, "-") {
			i := slices.IndexFunc(flags, func(f *kong.Flag) bool {
				isShortForm := f.Short != 0 && word == "-"+string(f.Short)
				return word == "--"+f.Name || isShortForm
			})
			if i >= 0 && !flags[i].IsBool() {
				value = flags[i]
			}
			continue
		}
		i := slices.IndexFunc(node.Children, func(n *kong.Node) bool { return n.Name == word })
		if i < 0 {
			args++
			continue
		}
		node, args = node.Children[i], 0
		flags = append(flags, node.Flags...)
	}

	if value != nil {
		switch {
		case value.Enum != "":
			return value.EnumSlice()
		case value.Name == "action", value.Name == "check":
			return a.listActionOrCheckNames(value.Name)
		}
		return a.listNodeAndJobNames(ctx, value.Name)
	}

	var words []string
	if strings.HasPrefix(last, "-") {
		for _, f := range flags {
			if !f.Hidden {
				words = append(words, "--"+f.Name)
			}
		}
		return words
	}
	for _, child := range node.Children {
		if !child.Hidden {
			words = append(words, child.Name)
		}
	}
	if node.Name == "help" && args == 0 {
		return a.listCompletions(ctx, node.Parent, nil, last)
	}
	n := len(node.Positional)
	lastArgRepeats := n > 0 && node.Positional[n-1].IsCumulative()
	if args < n || lastArgRepeats {
		arg := node.Positional[min(args, n-1)]
		if arg.Enum != "" {
			return arg.EnumSlice()
		}
		words = append(words, a.listNodeAndJobNames(ctx, arg.Name)...)
	}
	return words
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

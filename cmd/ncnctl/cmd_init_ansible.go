package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/internal/ansible"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/internal/sitetemplate"
	"github.com/ncnkit/lifecycle/ncn"
)

// writeAnsibleSite says what becomes of each of Ansible's hosts, and returns those that are nodes.
// It connects to none.
func (c *initCmd) writeAnsibleSite(ctx context.Context, a *app, file string) (nodes []ansible.Host, _ error) {
	if len(c.Hosts) > 0 {
		return nil, lifecycle.Invalid.Errorf("the kind ansible takes no hosts; name the inventory with --inventory")
	}
	dir, err := os.Getwd()
	if err != nil {
		return nil, err
	}
	all, err := ansible.Project{Dir: dir, Sources: c.Inventory}.Read(ctx)
	if err != nil {
		return nil, err
	}

	var exclude []string
	for _, alike := range groupInOrder(all.Without(), describeWhyNoNode) {
		reason := describeWhyNoNode(alike[0])
		if reason == "" {
			nodes = alike
			continue
		}
		var names []string
		for _, h := range alike {
			names = append(names, h.Alias)
		}
		a.stderr.printf("Warning: leaving out %s, because %s.", printable.JoinNames(names), reason)
		if alike[0].Foreign == "" {
			exclude = append(exclude, names...)
		}
	}
	if len(nodes) == 0 {
		return nil, lifecycle.Invalid.Errorf("Ansible has no host that can be a node; name another --inventory")
	}

	if err := sitetemplate.WriteAnsibleFile(file, cmp.Or(c.Cluster, c.Kind), dir, c.Inventory, exclude); err != nil {
		return nil, err
	}
	a.stderr.printf("Using %d of Ansible's hosts, out of %d. Groups: %s", len(nodes), len(all.Hosts),
		cmp.Or(printable.JoinNames(all.GroupNames(nodes)), "none"))
	return nodes, nil
}

// describeWhyNoNode returns "" for a host that can be a node.
func describeWhyNoNode(h ansible.Host) string {
	if h.Foreign == "" && h.Problem != nil {
		return h.Problem.Error()
	}
	return h.Foreign
}

// adviseFirstPatchRun returns the command that patches the nodes, and what to know before it.
func adviseFirstPatchRun(a *app, nodes []ansible.Host) advice.Text {
	var hints []string
	if len(nodes) > 1 {
		total := time.Duration(len(nodes)) * ncn.AssumedNodeTime
		hints = append(hints, fmt.Sprintf("Patching %d hosts one at a time takes roughly %s. "+
			"To patch several at once, add --max-concurrent N.", len(nodes), formatDuration(total)))
	}
	args := []string{"maintain", "--all", "--action", "patch", "--reboot-if", "reboot-required"}
	if slices.ContainsFunc(nodes, func(h ansible.Host) bool { return h.HasBecomePassword }) {
		hints = append(hints,
			"Ansible's become password is not used. -K asks for it; a timer needs the credential sudo.")
		args = append(args, "-K")
	}
	if slices.ContainsFunc(nodes, func(h ansible.Host) bool { return h.HasLoginPassword }) {
		hints = append(hints, "Ansible's SSH password is not used. Install a key on those hosts with ssh-copy-id.")
	}
	hints = append(hints, "To test the logins and to accept unknown host keys, run: "+a.formatNcnctlCommand("doctor"))

	text := advice.Next(a.formatNcnctlCommand(args...))
	text.Hints = hints
	return text
}

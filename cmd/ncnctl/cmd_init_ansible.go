package main

import (
	"cmp"
	"context"
	"os"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/ansible"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/internal/sitetemplate"
)

// writeAnsibleSite says what becomes of each of Ansible's hosts. It connects to none.
func (c *initCmd) writeAnsibleSite(ctx context.Context, a *app, file string) error {
	if len(c.Hosts) > 0 {
		return lifecycle.Invalid.Errorf("the kind ansible takes no hosts; name Ansible's inventory with --inventory")
	}
	dir, err := os.Getwd()
	if err != nil {
		return err
	}
	all, err := ansible.Read(ctx, dir, c.Inventory)
	if err != nil {
		return err
	}

	reasonOf := func(h ansible.Host) string {
		if h.Foreign == "" && h.Problem != nil {
			return h.Problem.Error()
		}
		return h.Foreign
	}
	var exclude []string
	nodes := 0
	for _, alike := range groupInOrder(all.Hosts, reasonOf) {
		var names []string
		for _, h := range alike {
			names = append(names, h.Alias)
		}
		if reason := reasonOf(alike[0]); reason == "" {
			nodes = len(names)
		} else {
			a.stderr.printf("Warning: leaving out %s, because %s.", printable.JoinNames(names), reason)
		}
		if alike[0].Foreign == "" && alike[0].Problem != nil {
			exclude = append(exclude, names...)
		}
	}
	if nodes == 0 {
		return lifecycle.Invalid.Errorf("none of Ansible's %d hosts can be a node", len(all.Hosts))
	}

	a.stderr.printf("Ansible has %d hosts, of which %d are nodes. Groups: %s", len(all.Hosts), nodes,
		printable.JoinNames(all.GroupNames()))
	if slices.ContainsFunc(all.Hosts, func(h ansible.Host) bool { return h.HasBecomePassword }) {
		a.stderr.printf("Hint: Ansible's password for sudo is not used. Pass -K, or add the credential sudo.")
	}
	return sitetemplate.WriteAnsibleFile(file, cmp.Or(c.Cluster, "ansible"), dir, c.Inventory, exclude)
}

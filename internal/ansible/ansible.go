// Package ansible asks Ansible's own programs which hosts it has, and how it reaches them.
package ansible

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// Project is a directory in which Ansible runs, with the sources of its inventory.
type Project struct {
	Dir     string
	Sources []string // as for ansible -i. Default: from ansible.cfg
}

// Inventory is the result of [Project.Read].
type Inventory struct {
	Hosts  []Host              // sorted by Alias
	Groups map[string][]string // the sorted aliases of each group's hosts, including those of its children
}

// listing is the output of ansible-inventory --list: the groups by name, and the entry "_meta".
type listing map[string]struct {
	Hosts, Children []any
	Hostvars        map[string]map[string]any
}

// Read runs ansible-inventory and ansible-config. Errors are Invalid, and quote nothing that those
// programs have printed, because it may be part of a decrypted file.
func (p Project) Read(ctx context.Context) (Inventory, error) {
	if err := p.checkDirectory(); err != nil {
		return Inventory{}, err
	}
	list, err := p.readListing(ctx)
	if err != nil {
		return Inventory{}, err
	}
	defaults, err := p.readSSHDefaults(ctx)
	if err != nil {
		return Inventory{}, err
	}

	inventory := Inventory{Groups: map[string][]string{}}
	for _, alias := range inventory.addGroup(list, "all") {
		// Ansible takes a byte order mark for a part of the first host's name.
		if strings.ContainsAny(alias, "\ufeff\x00") {
			return Inventory{}, lifecycle.Invalid.Errorf("a file of Ansible's inventory %s", byteOrderMarkAdvice)
		}
		vars := variables{own: list["_meta"].Hostvars[alias], defaults: defaults}
		inventory.Hosts = append(inventory.Hosts, newHost(alias, &vars))
	}
	return inventory, nil
}

func (p Project) readListing(ctx context.Context) (listing, error) {
	command := []string{"ansible-inventory", "--list"}
	for _, source := range p.Sources {
		command = append(command, "--inventory="+source)
	}
	return run[listing](ctx, p, command...)
}

// readSSHDefaults returns the settings of ansible.cfg, which ansible-inventory does not show.
func (p Project) readSSHDefaults(ctx context.Context) (map[string]any, error) {
	type plugin struct {
		SSH []struct {
			Name  string
			Value any
		}
	}
	plugins, err := run[[]plugin](ctx, p, "ansible-config", "dump", "--format=json", "--type=connection", "ssh")
	if err != nil {
		return nil, err
	}

	defaults := map[string]any{}
	for _, entry := range plugins {
		for _, setting := range entry.SSH {
			defaults[setting.Name] = setting.Value
		}
	}
	if _, ok := defaults["remote_user"]; !ok {
		return nil, lifecycle.Invalid.Errorf("ansible-config has not printed the settings of ssh; use %s", minVersion)
	}
	return defaults, nil
}

// addGroup adds a group and its descendants, and returns its members. Ansible refuses cycles.
func (i Inventory) addGroup(list listing, group string) (members []string) {
	if known, ok := i.Groups[group]; ok {
		return known
	}
	for _, host := range list[group].Hosts {
		members = append(members, fmt.Sprint(unwrap(host)))
	}
	for _, child := range list[group].Children {
		members = append(members, i.addGroup(list, fmt.Sprint(unwrap(child)))...)
	}
	slices.Sort(members)
	i.Groups[group] = slices.Compact(members)
	return i.Groups[group]
}

// GroupNames returns the sorted names of the groups that contain one of the hosts, without the two
// that Ansible defines itself.
func (i Inventory) GroupNames(hosts []Host) []string {
	isListed := map[string]bool{}
	for _, h := range hosts {
		isListed[h.Alias] = true
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(i.Groups)), func(name string) bool {
		hasHost := slices.ContainsFunc(i.Groups[name], func(alias string) bool { return isListed[alias] })
		return !hasHost || name == "all" || name == "ungrouped"
	})
}

// Without returns the hosts that are not excluded, by their own name or by that of a group. Of two
// remaining hosts that would be the same node, the second gets a Problem.
func (i Inventory) Without(exclude ...string) (hosts []Host) {
	isExcluded := map[string]bool{}
	for _, name := range exclude {
		isExcluded[name] = true
		for _, alias := range i.Groups[name] {
			isExcluded[alias] = true
		}
	}

	owners := map[string]string{}
	for _, h := range i.Hosts {
		if isExcluded[h.Alias] {
			continue
		}
		if other, isTaken := owners[h.Name]; isTaken {
			h.Problem = fmt.Errorf("its name as a node, %s, is also that of %s", h.Name, other)
		} else if h.Foreign == "" {
			owners[h.Name] = h.Alias
		}
		hosts = append(hosts, h)
	}
	return hosts
}

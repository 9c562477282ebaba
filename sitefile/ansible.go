package sitefile

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/ansible"
)

// Ansible says where the hosts of [FromAnsible] come from. Every host that Ansible reaches by SSH
// is a standalone node. A key of [File.Groups] stands for Ansible's group of that name.
type Ansible struct {
	Directory string   `json:"directory"`         // where Ansible runs, and finds its ansible.cfg
	Sources   []string `json:"sources,omitempty"` // as for ansible -i, in Directory. Default: from ansible.cfg
	Exclude   []string `json:"exclude,omitempty"` // Ansible's names of hosts and groups that are not nodes
}

// ansibleInventory asks Ansible once per process, so that a host does not vanish while it reboots.
// It asks only when nodes are needed, so that a job can be paused while a dynamic source is down.
type ansibleInventory struct {
	file File

	mu      sync.Mutex
	nodes   lifecycle.StaticInventory
	sshArgs map[string][]string // by node
	groups  map[string][]string // the nodes of each of Ansible's groups
}

func (a *ansibleInventory) load(ctx context.Context) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.nodes != nil {
		return nil
	}
	f := a.file
	all, err := ansible.Read(ctx, f.Ansible.Directory, f.Ansible.Sources)
	if err != nil {
		return err
	}

	isExcluded := map[string]bool{}
	for _, name := range f.Ansible.Exclude {
		members, isGroup := all.Groups[name]
		if !isGroup && !slices.Contains(all.Groups["all"], name) {
			return lifecycle.Invalid.Errorf("Ansible has no host or group %.100q: correct ansible.exclude", name)
		}
		for _, alias := range append(slices.Clip(members), name) {
			isExcluded[alias] = true
		}
	}

	var nodes lifecycle.StaticInventory
	a.sshArgs, a.groups = map[string][]string{}, map[string][]string{}
	for _, h := range all.Hosts {
		if isExcluded[h.Alias] || h.Foreign != "" {
			continue
		}
		var ruled []string
		for group, members := range all.Groups {
			if _, isMember := slices.BinarySearch(members, h.Alias); isMember {
				a.groups[group] = append(a.groups[group], h.Name)
				if f.hasGroup(group) {
					ruled = append(ruled, group)
				}
			}
		}

		own := f.Nodes[h.Name]
		switch slices.Sort(ruled); {
		case h.Problem != nil:
			return lifecycle.Invalid.Errorf("Ansible's host %s: %w: change that, or add the host to ansible.exclude",
				h.Alias, h.Problem)
		case len(ruled) > 1 && own.Group == "":
			return lifecycle.Invalid.Errorf("Ansible's host %s is in the groups %v, and can follow the rules of only "+
				"one: choose it with nodes.%s.group", h.Alias, ruled, h.Name)
		}
		a.sshArgs[h.Name] = h.SSHArgs
		nodes = append(nodes, lifecycle.Node{
			Name: h.Name, Role: lifecycle.Standalone, Addr: cmp.Or(own.Addr, h.Addr), BMC: own.BMC,
			Group: cmp.Or(own.Group, cmp.Or(ruled...)),
		})
	}

	// A misspelled name would turn a rule off.
	for _, name := range slices.Sorted(maps.Keys(f.Nodes)) {
		if _, ok := a.sshArgs[name]; !ok {
			return lifecycle.Invalid.Errorf("nodes.%s is not among Ansible's hosts: correct or remove it", name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(f.Groups)) {
		_, isKnown := all.Groups[name]
		if !isKnown && !slices.ContainsFunc(nodes, func(n lifecycle.Node) bool { return n.Group == name }) {
			return lifecycle.Invalid.Errorf("groups.%s is not among Ansible's groups: correct or remove it", name)
		}
	}
	if nodes == nil {
		return lifecycle.Invalid.Errorf("Ansible has no hosts that it reaches by SSH: check ansible.sources")
	}
	a.nodes = nodes
	return nil
}

// Node implements [lifecycle.Inventory].
func (a *ansibleInventory) Node(ctx context.Context, name string) (lifecycle.Node, error) {
	if err := a.load(ctx); err != nil {
		return lifecycle.Node{}, err
	}
	return a.nodes.Node(ctx, name)
}

// Nodes implements [lifecycle.Inventory].
func (a *ansibleInventory) Nodes(ctx context.Context) ([]lifecycle.Node, error) {
	if err := a.load(ctx); err != nil {
		return nil, err
	}
	return a.nodes.Nodes(ctx)
}

// Groups lets [ncn.Site.FilterHosts] select by any of Ansible's groups.
func (a *ansibleInventory) Groups(ctx context.Context) (map[string][]string, error) {
	if err := a.load(ctx); err != nil {
		return nil, err
	}
	return a.groups, nil
}

// sshArgsOf implements sshrun.Config.HostArgs.
func (a *ansibleInventory) sshArgsOf(ctx context.Context, node string) ([]string, error) {
	if _, err := a.Node(ctx, node); err != nil {
		return nil, err
	}
	return a.sshArgs[node], nil
}

func (f *File) validateAnsible(errs *fieldErrors) {
	switch isUsed := f.Inventory == FromAnsible; {
	case isUsed != (f.Ansible != nil), isUsed && f.Ansible.Directory == "":
		errs.add("ansible.directory and inventory: %s need each other: set both, or neither", FromAnsible)
	case isUsed && f.HasKubernetes():
		errs.add("inventory: %s is only for hosts without Kubernetes: remove kubeconfig", FromAnsible)
	case isUsed && f.SSH.Config == "":
		errs.add("ssh.config is missing: Ansible's hosts need it, as in config: ~/.ssh/config")
	}
}

package sitefile

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"path/filepath"
	"reflect"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/ansible"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// Ansible says where the hosts of [FromAnsible] come from. Every host that Ansible reaches by SSH
// is a standalone node. A key of [File.Groups] stands for Ansible's group of that name.
type Ansible struct {
	Directory string   `json:"directory"`         // where Ansible runs, and finds its ansible.cfg
	Sources   []string `json:"sources,omitempty"` // as for ansible -i, in Directory. Default: from ansible.cfg
	Exclude   []string `json:"exclude,omitempty"` // Ansible's names of hosts and groups that are not nodes
}

func (f *File) validateAnsible(errs *fieldErrors) {
	if f.Inventory != FromAnsible {
		errs.addIfSet("is only for inventory: ansible; set that, or remove it",
			map[string]bool{"ansible": f.Ansible != nil})
		return
	}
	if f.Ansible == nil || f.Ansible.Directory == "" {
		errs.add("ansible.directory is missing: give the directory in which you run Ansible")
	}
	if f.SSH.Config == "" {
		errs.add("ssh.config is missing: Ansible's hosts need it, as in config: ~/.ssh/config")
	}

	others := map[string]bool{
		"kubeconfig": f.Kubeconfig != "", "inCluster": f.InCluster, "slurm": f.Slurm != "",
		"compute": !reflect.ValueOf(f.Compute).IsZero(),
	}
	for name, n := range f.Nodes {
		others["nodes."+name+".role"] = n.Role != "" && n.Role != lifecycle.Standalone
	}
	errs.addIfSet("does not work with inventory: ansible, whose hosts are all standalone: "+
		"give the cluster its own site file, and add its nodes to ansible.exclude", others)
}

// ansibleInventory asks Ansible only when nodes are needed, so that a job can be paused while a
// dynamic source is down.
type ansibleInventory struct {
	file    File
	project ansible.Project
	cache   ansible.Cache[ansibleHosts]
}

// ansibleHosts is one answer of Ansible, with the site file applied.
type ansibleHosts struct {
	nodes   lifecycle.StaticInventory
	sshArgs map[string][]string // by node
	groups  map[string][]string // the nodes of each of Ansible's groups
}

// newAnsibleInventory returns the inventory, and makes ssh follow it.
func (f *File) newAnsibleInventory(ssh *sshrun.Config) (*ansibleInventory, error) {
	dir, err := filepath.Abs(f.Ansible.Directory)
	if err != nil {
		return nil, lifecycle.Invalid.Errorf("ansible.directory: %w", err)
	}
	a := &ansibleInventory{file: *f, project: ansible.Project{Dir: dir, Sources: f.Ansible.Sources}}
	ssh.HostArgs, ssh.Dir = a.sshArgsOf, dir
	return a, nil
}

func (a *ansibleInventory) read(ctx context.Context) (ansibleHosts, error) {
	all, err := a.project.Read(ctx)
	if err != nil {
		return ansibleHosts{}, err
	}

	hosts := ansibleHosts{sshArgs: map[string][]string{}, groups: map[string][]string{}}
	groupsOf := map[string][]string{}
	for _, group := range slices.Sorted(maps.Keys(all.Groups)) {
		hosts.groups[group] = nil
		for _, alias := range all.Groups[group] {
			groupsOf[alias] = append(groupsOf[alias], group)
		}
	}
	for _, name := range a.file.Ansible.Exclude {
		if _, isGroup := all.Groups[name]; !isGroup && groupsOf[name] == nil {
			return hosts, lifecycle.Invalid.Errorf("Ansible has no host or group %.100q: correct ansible.exclude", name)
		}
	}

	for _, h := range all.Without(a.file.Ansible.Exclude...) {
		if h.Foreign != "" {
			continue
		}
		node, err := a.newNode(h, groupsOf[h.Alias])
		if err != nil {
			return hosts, err
		}
		hosts.nodes = append(hosts.nodes, node)
		hosts.sshArgs[h.Name] = h.SSHArgs
		for _, group := range groupsOf[h.Alias] {
			hosts.groups[group] = append(hosts.groups[group], h.Name)
		}
	}
	return hosts, a.checkNamesExist(hosts)
}

// newNode applies the site file to a host that is in the given groups of Ansible.
func (a *ansibleInventory) newNode(h ansible.Host, groups []string) (lifecycle.Node, error) {
	own := a.file.Nodes[h.Name]
	withRules := slices.DeleteFunc(slices.Clone(groups), func(group string) bool { return !a.file.hasGroup(group) })
	switch {
	case h.Problem != nil:
		return lifecycle.Node{}, lifecycle.Invalid.Errorf(
			"Ansible's host %.100q: %w; change that, or add the host to ansible.exclude", h.Alias, h.Problem)
	case len(withRules) > 1 && own.Group == "":
		return lifecycle.Node{}, lifecycle.Invalid.Errorf("Ansible's host %s is in the groups %v, and can follow "+
			"the rules of only one: choose it with nodes.%s.group", h.Alias, withRules, h.Name)
	}
	return lifecycle.Node{
		Name: h.Name, Role: lifecycle.Standalone, Addr: cmp.Or(own.Addr, h.Addr), BMC: own.BMC,
		Group: cmp.Or(own.Group, cmp.Or(withRules...)),
	}, nil
}

// checkNamesExist keeps a misspelled name in the site file from turning a rule off.
func (a *ansibleInventory) checkNamesExist(hosts ansibleHosts) error {
	if len(hosts.nodes) == 0 {
		return lifecycle.Invalid.Errorf("Ansible has no hosts for this site: check ansible.sources and ansible.exclude")
	}
	for _, name := range slices.Sorted(maps.Keys(a.file.Nodes)) {
		if _, ok := hosts.sshArgs[name]; !ok {
			return lifecycle.Invalid.Errorf("nodes.%s is not among Ansible's hosts: correct or remove it", name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(a.file.Groups)) {
		_, isKnown := hosts.groups[name]
		if !isKnown && !slices.ContainsFunc(hosts.nodes, func(n lifecycle.Node) bool { return n.Group == name }) {
			return lifecycle.Invalid.Errorf("groups.%s is not among Ansible's groups: correct or remove it", name)
		}
	}
	return nil
}

// Node implements [lifecycle.Inventory].
func (a *ansibleInventory) Node(ctx context.Context, name string) (lifecycle.Node, error) {
	hosts, err := a.cache.Get(ctx, a.read)
	if err != nil {
		return lifecycle.Node{}, err
	}
	return hosts.nodes.Node(ctx, name)
}

// Nodes implements [lifecycle.Inventory].
func (a *ansibleInventory) Nodes(ctx context.Context) ([]lifecycle.Node, error) {
	hosts, err := a.cache.Get(ctx, a.read)
	return slices.Clone(hosts.nodes), err
}

// Groups lets ncn.Site.FilterHosts select by any of Ansible's groups.
func (a *ansibleInventory) Groups(ctx context.Context) (map[string][]string, error) {
	hosts, err := a.cache.Get(ctx, a.read)
	return hosts.groups, err
}

// CheckCanResume is called by package ncn with the node of an interrupted run. The run has recorded
// the address, but the port, the user and the jump hosts come from Ansible's current answer.
func (a *ansibleInventory) CheckCanResume(ctx context.Context, planned lifecycle.Node) error {
	switch current, err := a.Node(ctx, planned.Name); {
	case errors.Is(err, lifecycle.NotFound):
		return lifecycle.Precondition.Errorf("%s has left Ansible's inventory while the job was working on it; "+
			"put it back and continue the job, or cancel the job", planned.Name)
	case err != nil:
		return err
	case current.Addr != planned.Addr:
		return lifecycle.Precondition.Errorf("the address of %s has changed from %s to %s while the job was working "+
			"on it; if the new one is right, cancel the job and then continue it", planned.Name, planned.Addr,
			current.Addr)
	}
	return nil
}

// sshArgsOf implements [sshrun.Config].HostArgs.
func (a *ansibleInventory) sshArgsOf(ctx context.Context, node string) ([]string, error) {
	hosts, err := a.cache.Get(ctx, a.read)
	args, isKnown := hosts.sshArgs[node]
	if err == nil && !isKnown {
		return nil, lifecycle.Invalid.Errorf("the host has left Ansible's inventory; put it back to log in to it")
	}
	return args, err
}

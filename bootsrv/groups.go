package bootsrv

import (
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/nodekey"
)

// Group is a set of attributes that nodes share.
type Group struct {
	Name       string
	Groups     []string // parents, whose attributes this group inherits
	Attributes map[string]string
}

// Limits against short lists that expand to huge ones by inheritance.
const (
	maxGroupDepth      = 32        // groups in a chain of inheritance
	maxNodeAttributes  = 1_000     // attributes of a node or group, including inherited ones
	maxTotalAttributes = 5_000_000 // attributes copied, for all nodes and groups together
)

// ResolveGroups returns the nodes with the attributes of their groups merged into their own. Groups
// inherit from groups, too. In a list of groups, a later group overrides an earlier one. A node's
// or group's own attributes override all inherited ones. Nodes with no attributes of their own
// share one map per list of groups, so that 100,000 nodes need little memory. ResolveGroups does
// not change its arguments.
//
// Errors are Invalid: an unknown or duplicate group, a cycle of groups, an attribute name that is
// not an identifier, or more than 32 groups in a chain, 1,000 attributes per node or 5 million
// attributes in total.
func ResolveGroups(nodes []Node, groups []Group) ([]Node, error) {
	resolver := groupResolver{
		groups: make(map[string]Group, len(groups)), resolved: map[string]resolvedGroup{},
		byGroupList: map[string]map[string]string{},
	}
	for _, g := range groups {
		if err := resolver.addGroup(g); err != nil {
			return nil, lifecycle.Wrap(err, "")
		}
	}

	for _, g := range groups { // also groups without nodes, to report mistakes early
		if _, err := resolver.resolveGroupAttributes(g.Name, nil); err != nil {
			return nil, lifecycle.Wrap(err, "")
		}
	}

	merged := slices.Clone(nodes)
	for i := range merged {
		n := &merged[i]
		err := checkAttributes(n.Attributes)
		if err == nil {
			n.Attributes, err = resolver.resolveNodeAttributes(n)
		}
		if err != nil {
			return nil, lifecycle.Wrap(err, validHostNameOrEmpty(n.Name))
		}
	}
	return merged, nil
}

// groupResolver has the groups of one call of ResolveGroups, and the results of merging so far.
type groupResolver struct {
	groups      map[string]Group
	resolved    map[string]resolvedGroup     // by name of the group
	byGroupList map[string]map[string]string // by names of groups: the attributes that their nodes inherit
	copied      int                          // attributes, so far
}

// resolvedGroup is a group's attributes, including inherited ones.
type resolvedGroup struct {
	attributes map[string]string
	depth      int // groups on the way to the last ancestor, itself included
}

func (r *groupResolver) addGroup(g Group) error {
	if !isValidGroupName(g.Name) {
		return lifecycle.Invalid.Errorf("invalid group name %.80q: use only letters, digits and ._-, at most "+
			"%d characters", g.Name, nodekey.MaxBytes)
	}
	if _, isDuplicate := r.groups[g.Name]; isDuplicate {
		return lifecycle.Invalid.Errorf("group %s is defined twice: merge the definitions", g.Name)
	}
	if err := checkAttributes(g.Attributes); err != nil {
		return lifecycle.Invalid.Errorf("group %s: %w", g.Name, err)
	}
	r.groups[g.Name] = g
	return nil
}

func isValidGroupName(s string) bool {
	if s == "" || len(s) > nodekey.MaxBytes {
		return false
	}
	for i := range len(s) {
		if c := s[i]; !nodekey.IsAlnum(c) && !strings.ContainsRune("._-", rune(c)) {
			return false
		}
	}
	return true
}

// resolveGroupAttributes returns a group with its inherited attributes. chain lists the groups that
// led here, starting with the most distant descendant.
func (r *groupResolver) resolveGroupAttributes(name string, chain []string) (resolvedGroup, error) {
	if done, ok := r.resolved[name]; ok {
		return done, nil
	}

	g, ok := r.groups[name]
	switch {
	case !ok:
		return resolvedGroup{}, lifecycle.Invalid.Errorf("group %s inherits from the unknown group %.80q: define "+
			"that group or remove the reference", chain[len(chain)-1], name)
	case slices.Contains(chain, name):
		cycle := append(slices.Clone(chain[slices.Index(chain, name):]), name)
		return resolvedGroup{}, lifecycle.Invalid.Errorf("groups inherit from each other in a cycle: %s",
			strings.Join(cycle, " > "))
	case len(chain) == maxGroupDepth:
		return resolvedGroup{}, groupDepthError(chain[0])
	}

	chain = append(slices.Clone(chain), name)
	layers := make([]map[string]string, 0, len(g.Groups)+1)
	depth := 0
	for _, parent := range g.Groups {
		resolved, err := r.resolveGroupAttributes(parent, chain)
		if err != nil {
			return resolvedGroup{}, err
		}
		layers = append(layers, resolved.attributes)
		depth = max(depth, resolved.depth)
	}
	if depth == maxGroupDepth {
		return resolvedGroup{}, groupDepthError(name)
	}

	attrs, err := r.mergeAttributes(append(layers, g.Attributes))
	if err != nil {
		return resolvedGroup{}, lifecycle.Invalid.Errorf("group %s: %w", name, err)
	}
	r.resolved[name] = resolvedGroup{attributes: attrs, depth: depth + 1}
	return r.resolved[name], nil
}

func groupDepthError(name string) error {
	return lifecycle.Invalid.Errorf("more than %d groups form an inheritance chain from %s: shorten the chain",
		maxGroupDepth, name)
}

// resolveNodeAttributes returns the attributes of a node, including inherited ones. All groups must
// have been resolved first.
func (r *groupResolver) resolveNodeAttributes(n *Node) (map[string]string, error) {
	if len(n.Groups) == 0 {
		return n.Attributes, nil
	}

	layers := make([]map[string]string, len(n.Groups))
	for i, name := range n.Groups {
		g, ok := r.resolved[name]
		if !ok {
			return nil, lifecycle.Invalid.Errorf("there is no group %.80q: define the group or remove the node from it",
				name)
		}
		layers[i] = g.attributes
	}

	names := strings.Join(n.Groups, " ")
	inherited, ok := r.byGroupList[names]
	if !ok {
		var err error
		if inherited, err = r.mergeAttributes(layers); err != nil {
			return nil, err
		}
		r.byGroupList[names] = inherited
	}

	return r.mergeAttributes([]map[string]string{inherited, n.Attributes})
}

// mergeAttributes returns the union of layers, in which later maps override earlier ones. A single
// non-empty map is returned without copying. It counts copied attributes, because a short file
// could expand to a huge number of them.
func (r *groupResolver) mergeAttributes(layers []map[string]string) (map[string]string, error) {
	layers = slices.DeleteFunc(layers, func(m map[string]string) bool { return len(m) == 0 })
	if len(layers) == 0 {
		return nil, nil
	}
	if len(layers) == 1 {
		return layers[0], nil
	}

	for _, layer := range layers {
		r.copied += len(layer)
	}
	if r.copied > maxTotalAttributes {
		return nil, lifecycle.Invalid.Errorf(
			"more than %d attributes in total: move shared attributes into one common group", maxTotalAttributes)
	}

	merged := make(map[string]string, len(layers[0])+len(layers[len(layers)-1]))
	for _, layer := range layers {
		maps.Copy(merged, layer)
		if len(merged) > maxNodeAttributes {
			return nil, attributeCountError()
		}
	}
	return merged, nil
}

func attributeCountError() error {
	return lifecycle.Invalid.Errorf("more than %d attributes: remove some", maxNodeAttributes)
}

package volume

import (
	"path"
	"slices"
	"strconv"
	"strings"
)

// This file follows package scheduling/corev1/nodeaffinity of k8s.io/component-helpers. If the
// node's labels are lost, a volume matches unless its affinity names another node.

type node struct {
	name   string
	labels map[string]string
}

type selector struct{ NodeSelectorTerms []term }

type term struct{ MatchExpressions, MatchFields []requirement }

type requirement struct {
	Key, Operator string
	Values        []string
}

// nameField is the only key that matchFields permits.
const nameField = "metadata.name"

func (s selector) matches(n node) bool {
	return len(s.NodeSelectorTerms) == 0 || slices.ContainsFunc(s.NodeSelectorTerms, n.matchesTerm)
}

// namesOnly reports whether each term names the node. A zone does not, even one with a single node.
func (s selector) namesOnly(n node) bool {
	for _, t := range s.NodeSelectorTerms {
		if !slices.ContainsFunc(t.requirements(), n.isNamedBy) {
			return false
		}
	}
	return len(s.NodeSelectorTerms) > 0
}

func (t term) requirements() []requirement { return slices.Concat(t.MatchExpressions, t.MatchFields) }

// matchesTerm reports whether the node satisfies a term. A term that names the node matches even if
// it also requires a label that the node has lost, because the data is still there.
func (n node) matchesTerm(t term) bool {
	all := t.requirements()
	isUnmet := func(r requirement) bool { return !n.meets(r) }
	meetsAll := len(all) > 0 && !slices.ContainsFunc(all, isUnmet)
	return meetsAll || slices.ContainsFunc(all, n.isNamedBy)
}

func (n node) isNamedBy(r requirement) bool {
	if r.Operator != "In" || len(r.Values) != 1 {
		return false
	}
	selectsOneNode := r.hasNodeKey() || n.isCalled(r.Values[0])
	return selectsOneNode && n.meets(r)
}

func (n node) isCalled(name string) bool {
	return name == n.name || strings.HasPrefix(name, n.name+".") || strings.HasPrefix(n.name, name+".")
}

// hasNodeKey reports whether the key has a different value on each node, like
// kubernetes.io/hostname, topology.topolvm.io/node and openebs.io/nodeid.
func (r requirement) hasNodeKey() bool {
	name := strings.ToLower(strings.ReplaceAll(path.Base(r.Key), "-", ""))
	return slices.Contains([]string{nameField, "host", "hostname", "node", "nodename", "nodeid"}, name)
}

func (n node) meets(r requirement) bool {
	value, exists := n.labels[r.Key]
	switch {
	case r.Key == nameField:
		value, exists = n.name, true
	case !exists && r.hasNodeKey() && r.Operator == "In": // a driver sets its label only once it is running
		return slices.ContainsFunc(r.Values, n.isCalled)
	case len(n.labels) == 0:
		return true
	}

	switch r.Operator {
	case "In":
		return exists && slices.Contains(r.Values, value)
	case "NotIn":
		return !exists || !slices.Contains(r.Values, value)
	case "Exists":
		return exists
	case "DoesNotExist":
		return !exists
	case "Gt":
		return isLess(strings.Join(r.Values, ","), value)
	case "Lt":
		return isLess(value, strings.Join(r.Values, ","))
	}
	return true // an operator from a newer Kubernetes version
}

func isLess(a, b string) bool {
	x, errX := strconv.ParseInt(a, 10, 64)
	y, errY := strconv.ParseInt(b, 10, 64)
	return errX == nil && errY == nil && x < y
}

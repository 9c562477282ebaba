package lifecycle

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
)

// Role is the purpose of a node. The inventory decides the role, not the node's name.
type Role string

// The roles of management nodes.
const (
	Master  Role = "master"
	Worker  Role = "worker"
	Storage Role = "storage"
)

// Node is one machine as the inventory knows it; copy it freely.
type Node struct {
	Name  string // the name people use, unique, a DNS name: "ncn-w001"
	Role  Role
	XName string // the machine's location, which also identifies it: "x3000c0s7b0n0"
	BMC   string // address of its BMC, "host" or "host:port"; a name or an IP address
	Addr  string // address for SSH, "host" or "host:port"; empty means Name
}

// Inventory tells which nodes exist. Implementations are safe for concurrent use.
type Inventory interface {
	// Node returns the node of that name, or a [NotFound] error. An inventory that knows aliases returns the node under the
	// same Name for each of them: locks, backups and records go by Node.Name.
	Node(ctx context.Context, name string) (Node, error)
	// Nodes returns all nodes in a fixed order.
	Nodes(ctx context.Context) ([]Node, error)
}

// StaticInventory is an [Inventory] with a fixed list of nodes.
type StaticInventory []Node

// Node returns the node of that name, or a [NotFound] error.
func (s StaticInventory) Node(_ context.Context, name string) (Node, error) {
	for _, n := range s {
		if n.Name == name {
			return n, nil
		}
	}
	return Node{}, Errorf(NotFound, "lifecycle.StaticInventory", name, "the inventory has no such node: check the name")
}

// Nodes returns a copy of the list.
func (s StaticInventory) Nodes(context.Context) ([]Node, error) { return slices.Clone(s), nil }

const dnsLabel = `[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?`

var nodeNamePattern = regexp.MustCompile(`^` + dnsLabel + `(\.` + dnsLabel + `)*$`)

// CheckName refuses, as [Invalid], a name that is not an RFC 1123 subdomain, as the names of
// Kubernetes nodes are. Check every name that comes from outside before any use.
func CheckName(name string) error {
	if len(name) <= 253 && nodeNamePattern.MatchString(name) {
		return nil
	}
	return Errorf(Invalid, "lifecycle.CheckName", "", "%q is not a node name: want an RFC 1123 name such as ncn-w001", name)
}

// Outage says that a host is not available.
type Outage struct {
	Host string `json:"host"`
	// By names the person or program that took the host out on purpose: "ops". A rollout does not start such a host until that
	// person or program returns the host. Empty means that the host is down by itself, and may be started.
	By  string `json:"by,omitempty"`
	Why string `json:"why,omitempty"` // for people: "cordoned"
}

// String returns the host, the reason, and the name of the person or program.
func (o Outage) String() string {
	why := cmp.Or(o.Why, "out")
	if o.By != "" {
		why += " by " + o.By
	}
	return fmt.Sprintf("%s (%s)", o.Host, why)
}

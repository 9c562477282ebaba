package site

import (
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// Inventory names the source of the nodes at a site without a gateway.
type Inventory string

// The sources of nodes.
const (
	FromKubernetes Inventory = "kubernetes" // see [kube.Inventory]; [File.Nodes] has overrides
	FromFile       Inventory = "file"       // [File.Nodes] lists all nodes, with their roles
)

func (f *File) validateInventorySettings(wrong *fieldErrors) {
	switch {
	case f.isComputeOnly(): // nodes has only BMCs, by the names in Slurm
		return
	case f.Inventory == "" && f.Gateway == "": // without BSS, nothing would notice an armed CSM node
		wrong.add("gateway is missing: give its base URL, or set inventory: %s for a cluster without Cray services",
			FromKubernetes)
	case f.Inventory != "" && f.Gateway != "":
		wrong.add("inventory is set, but the gateway lists the nodes: remove inventory")
	case f.Inventory != "" && f.Inventory != FromKubernetes && f.Inventory != FromFile:
		wrong.add("inventory must be %s or %s", FromKubernetes, FromFile)
	case f.Inventory == FromFile && len(f.Nodes) == 0:
		wrong.add("nodes is missing: list all nodes with their roles, as in nodes: {n1: {role: worker}}")
	}
	for _, name := range slices.Sorted(maps.Keys(f.Nodes)) {
		switch n := f.Nodes[name]; {
		case lifecycle.CheckName(name) != nil:
			wrong.add("nodes.%s is not a valid node name: use a lowercase DNS name, such as worker1", name)
		case n.Role != "" && f.Gateway != "":
			wrong.add("nodes.%s.role is set, but the gateway lists the roles: remove role", name)
		case n.Role == "" && f.Inventory != FromFile:
		case n.Role == lifecycle.Standalone && f.Inventory == FromFile:
		case n.Role != lifecycle.Master && n.Role != lifecycle.Worker:
			wrong.add("nodes.%s.role must be master or worker", name)
		}
	}
}

// isStandalone reports whether the site can keep its locks in the journal directory.
func (f *File) isStandalone() bool {
	for _, n := range f.Nodes {
		if n.Role != lifecycle.Standalone {
			return false
		}
	}
	return f.Inventory == FromFile && f.Journal != ""
}

// newInventory returns the inventory of a site without a gateway.
func (f *File) newInventory(api kube.Nodes) lifecycle.Inventory {
	var list lifecycle.StaticInventory
	if f.isComputeOnly() {
		return list
	}
	byName := map[string]lifecycle.Node{}
	for _, name := range slices.Sorted(maps.Keys(f.Nodes)) {
		n := f.Nodes[name]
		byName[name] = lifecycle.Node{Name: name, Role: n.Role, Addr: n.Addr, BMC: n.BMC}
		list = append(list, byName[name])
	}
	if f.Inventory == FromFile {
		return list
	}
	return kube.Inventory{API: api, Overrides: byName}
}

func (f *File) hasBMCs() bool {
	for _, n := range f.Nodes {
		if n.BMC != "" {
			return true
		}
	}
	return f.Gateway != ""
}

// Datastore says where Kubernetes keeps its data; see [ncn.Site.ExternalEtcd].
type Datastore string

// The places of the datastore.
const (
	DatastoreOnControlPlane Datastore = "control-plane"
	DatastoreExternal       Datastore = "external"
)

func (f *File) validateDatastore(wrong *fieldErrors) {
	switch {
	case f.Datastore == "":
	case f.Datastore != DatastoreOnControlPlane && f.Datastore != DatastoreExternal:
		wrong.add("datastore must be %s or %s", DatastoreOnControlPlane, DatastoreExternal)
	case f.Gateway != "" || !f.HasKubernetes():
		wrong.add("datastore is only for Kubernetes without a gateway: remove datastore")
	}
}

package membss

import (
	"encoding/json"
	"slices"

	"github.com/ncnkit/lifecycle/fakes/internal/stableid"
)

// NodeView gives access to the boot script service's hardware inventory and entries while the service answers a node. A
// NodeView is valid only inside the function that fakes.BootStore.Node calls.
type NodeView struct{ s *Store }

// View returns the NodeView of the store.
func (s *Store) View() NodeView { return NodeView{s} }

// Components returns the nodes in the hardware inventory.
func (v NodeView) Components() []Component { return slices.Clone(v.s.hsm.components) }

// FromFile reports whether the hardware inventory was loaded from a file, so that there is no HSM.
func (v NodeView) FromFile() bool { return v.s.hsm.file }

// ByName returns the component of that xname.
func (v NodeView) ByName(xname string) (Component, bool) { return v.s.hsm.byName(xname) }

// ByMAC returns the component that has the MAC address, unless its slot is empty.
func (v NodeView) ByMAC(mac string) (Component, bool) { return v.s.hsm.byMAC(mac) }

// ByNID returns the component of that NID.
func (v NodeView) ByNID(nid int64) (Component, bool) { return v.s.hsm.byNID(nid) }

// XName returns the xname of the node with that IP address.
func (v NodeView) XName(ip string) (string, bool) {
	xname, ok := v.s.hsm.addresses[ip]
	return xname, ok
}

// Lookup returns the entry of the first name that has one. A name is that of a node or a role, or "Default".
func (v NodeView) Lookup(names ...string) BootData {
	for _, name := range names {
		if d, ok := v.s.BootData(name); ok && name != "" {
			return d
		}
	}
	return BootData{}
}

// Global returns the meta-data of "Global", which the service caches for up to a second.
func (v NodeView) Global() map[string]any {
	if now := v.s.now().Unix(); v.s.global == nil || now > v.s.globalAt {
		if d, ok := v.s.BootData("Global"); ok {
			v.s.global, v.s.globalAt = d.CloudInit.MetaData, now
		}
	}
	if len(v.s.global) == 0 {
		return map[string]any{}
	}
	return cloneData(v.s.global)
}

func cloneData(m map[string]any) map[string]any {
	var out map[string]any
	b, _ := json.Marshal(m) // it came from JSON
	_ = json.Unmarshal(b, &out)
	return out
}

// RecordFetch records that the node fetched the endpoint now.
func (v NodeView) RecordFetch(xname, endpoint string) { v.s.RecordFetch(xname, endpoint) }

// InstanceID returns a new instance-id for cloud-init. The ID looks random, but is the same in each run of a test.
func (v NodeView) InstanceID(prefix string) string {
	if prefix == "" {
		prefix = "default"
	}
	v.s.tokens++
	id := stableid.UUID("instance-id", v.s.tokens)
	return prefix + "-" + id[len(id)-12:]
}

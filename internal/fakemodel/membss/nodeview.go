package membss

import (
	"encoding/json"

	"github.com/ncnkit/lifecycle/internal/fakemodel/stableid"
)

// NodeView gives access to the boot script service's hardware inventory and entries while the
// service responds to a node. A NodeView is valid only inside the function that
// fakeaccess.BootStore.WithNodeView calls.
type NodeView struct{ s *Store }

// NodeView returns the NodeView of the store.
func (s *Store) NodeView() NodeView { return NodeView{s} }

// ComponentByXName returns the component of that xname.
func (v NodeView) ComponentByXName(xname string) (Component, bool) {
	return v.s.hsm.componentByXName(xname)
}

// ComponentByMAC returns the component that has the MAC address, unless its slot is empty.
func (v NodeView) ComponentByMAC(mac string) (Component, bool) { return v.s.hsm.componentByMAC(mac) }

// ComponentByNID returns the component of that NID.
func (v NodeView) ComponentByNID(nid int64) (Component, bool) { return v.s.hsm.componentByNID(nid) }

// XNameByIP returns the xname of the node with that IP address.
func (v NodeView) XNameByIP(ip string) (string, bool) {
	xname, ok := v.s.hsm.addresses[ip]
	return xname, ok
}

// FirstBootData returns the entry of the first name that has one. A name is that of a node or a
// role, or "Default".
func (v NodeView) FirstBootData(names ...string) BootData {
	for _, name := range names {
		if d, ok := v.s.BootData(name); ok && name != "" {
			return d
		}
	}
	return BootData{}
}

// GlobalMetaData returns the meta-data of "Global", which the service caches for up to a second.
func (v NodeView) GlobalMetaData() map[string]any {
	if now := v.s.now().Unix(); v.s.global == nil || now > v.s.globalAt {
		if d, ok := v.s.BootData("Global"); ok {
			v.s.global = d.CloudInit.MetaData
			v.s.globalAt = now
		}
	}
	if len(v.s.global) == 0 {
		return map[string]any{}
	}
	return cloneViaJSON(v.s.global)
}

func cloneViaJSON(m map[string]any) map[string]any {
	var out map[string]any
	b, _ := json.Marshal(m) // it came from JSON
	_ = json.Unmarshal(b, &out)
	return out
}

// RecordFetch records that the node fetched the endpoint now.
func (v NodeView) RecordFetch(xname, endpoint string) { v.s.RecordFetch(xname, endpoint) }

// NewInstanceID returns a new instance-id for cloud-init. The ID looks random, but is the same in
// each run of a test.
func (v NodeView) NewInstanceID(prefix string) string {
	if prefix == "" {
		prefix = "default"
	}
	v.s.tokens++
	id := stableid.UUID("instance-id", v.s.tokens)
	return prefix + "-" + id[len(id)-12:]
}

package hsmnodes

import (
	"context"
	"net/http"
	"net/netip"
	"net/url"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/bootsrv/internal/nodekey"
	"github.com/ncnkit/lifecycle/internal/httpx"
)

// Load reads the nodes from the service. If Load fails, the old nodes stay in use. Errors:
// Unauthenticated, Denied, Unavailable, Timeout and Canceled for failed requests; Invalid for a bad
// Config, a malformed response, and bad results of Overlay and Groups; Precondition for an empty
// list of nodes, which is usually a mistake.
//
// Load ignores malformed addresses and addresses shared by several nodes, and logs each when it
// first appears. Duplicates occur because the service keeps old addresses of hardware that was
// moved.
func (n *Nodes) Load(ctx context.Context) error {
	return lifecycle.Wrap(n.loadFromHSM(ctx), "")
}

func (n *Nodes) loadFromHSM(ctx context.Context) error {
	n.loading.Lock()
	defer n.loading.Unlock()

	var components struct{ Components []Component }
	if err := n.getNodeFilteredList(ctx, "/State/Components", &components); err != nil {
		return err
	}
	var interfaces []ethernetInterface
	if err := n.getNodeFilteredList(ctx, "/Inventory/EthernetInterfaces", &interfaces); err != nil {
		return err
	}

	addresses := n.addressesByXname(ctx, interfaces)
	var nodes []bootsrv.Node
	for _, c := range components.Components {
		node := bootsrv.Node{Name: c.ID, UID: c.ID, Arch: translateArch(c.Arch)}
		if a := addresses[c.ID]; a != nil {
			node.MACs, node.Addrs = a.macs, a.ips
		}
		if n.cfg.Overlay == nil || n.cfg.Overlay(c, &node) {
			nodes = append(nodes, node)
		}
	}
	if len(nodes) == 0 {
		return lifecycle.Precondition.Errorf("no nodes to serve: HSM returned %d nodes, and none was selected; "+
			"check HSM and the filter (in Go, Config.Overlay)", len(components.Components))
	}

	nodes, err := bootsrv.ResolveGroups(nodes, n.cfg.Groups)
	if err != nil {
		return err
	}
	return n.index.Replace(nodes)
}

// getNodeFilteredList reads one of the service's lists, filtered to nodes.
func (n *Nodes) getNodeFilteredList(ctx context.Context, path string, out any) error {
	r := httpx.Request{Method: http.MethodGet, Path: path, Query: url.Values{"type": {"Node"}}}
	_, err := n.http.Do(ctx, r, out)
	return err
}

// ethernetInterface is one interface in the service's list.
type ethernetInterface struct {
	MAC       string `json:"MACAddress"`
	Component string `json:"ComponentID"`
	IPs       []struct {
		IP string `json:"IPAddress"`
	} `json:"IPAddresses"`
}

// nodeAddresses has the addresses of one node.
type nodeAddresses struct {
	macs []string
	ips  []netip.Addr
}

// addressesByXname returns the addresses by xname, without malformed addresses and duplicates.
func (n *Nodes) addressesByXname(ctx context.Context, interfaces []ethernetInterface) map[string]*nodeAddresses {
	byXname := map[string]*nodeAddresses{}
	ignored := map[ignoredAddress]bool{}
	macs, ips := addressOwners[string]{}, addressOwners[netip.Addr]{}
	for _, iface := range interfaces {
		if iface.Component == "" {
			continue // the service has not matched the address with hardware yet
		}

		node := byXname[iface.Component]
		if node == nil {
			node = &nodeAddresses{}
			byXname[iface.Component] = node
		}

		if mac, ok := nodekey.NormalizeMAC(iface.MAC); ok {
			macs.recordOwnerOrConflict(mac, iface.Component)
			node.macs = append(node.macs, mac)
		} else {
			ignored[ignoredAddress{iface.Component, iface.MAC, "not a unicast MAC address"}] = true
		}

		for _, mapped := range iface.IPs {
			if mapped.IP == "" {
				continue
			}
			if ip, ok := parseUnicastAddr(mapped.IP); ok {
				ips.recordOwnerOrConflict(ip, iface.Component)
				node.ips = append(node.ips, ip)
			} else {
				ignored[ignoredAddress{iface.Component, mapped.IP, "not a unicast IP address"}] = true
			}
		}
	}

	// Drop the addresses that several nodes claim.
	ignoreIfShared := func(address, xname, owner string) bool {
		if owner == xname {
			return false
		}
		const why = "several nodes claim it, so none gets it: remove the old entry"
		ignored[ignoredAddress{xname, address, why}] = true
		return true
	}
	for xname, node := range byXname {
		node.macs = slices.DeleteFunc(node.macs, func(mac string) bool { return ignoreIfShared(mac, xname, macs[mac]) })
		node.ips = slices.DeleteFunc(node.ips, func(ip netip.Addr) bool {
			return ignoreIfShared(ip.String(), xname, ips[ip])
		})
	}

	n.logIgnoredAddresses(ctx, ignored)
	return byXname
}

// parseUnicastAddr parses an address, and reports whether requests can come from it.
func parseUnicastAddr(s string) (netip.Addr, bool) {
	ip, err := netip.ParseAddr(s)
	ip = ip.Unmap().WithZone("")
	return ip, err == nil && !ip.IsUnspecified() && !ip.IsMulticast()
}

// addressOwners maps an address to the xname of its node; "" means that several nodes have the
// address.
type addressOwners[K comparable] map[K]string

func (o addressOwners[K]) recordOwnerOrConflict(key K, xname string) {
	if first, taken := o[key]; taken && first != xname {
		xname = ""
	}
	o[key] = xname
}

// ignoredAddress is an ignored address in the service's response.
type ignoredAddress struct{ node, address, why string }

// logIgnoredAddresses logs the ignored addresses that are new since the last load.
func (n *Nodes) logIgnoredAddresses(ctx context.Context, ignored map[ignoredAddress]bool) {
	for entry := range ignored {
		if !n.ignored[entry] {
			n.cfg.Log.WarnContext(ctx, "HSM: an address is left out", "node", entry.node, "address",
				entry.address, "why", entry.why)
		}
	}
	n.ignored = ignored
}

// translateArch translates the service's name of an architecture, and returns "" for others.
func translateArch(s string) string {
	switch s {
	case "X86":
		return "x86_64"
	case "ARM":
		return "aarch64"
	}
	return ""
}

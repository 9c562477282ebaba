package fakes

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/cmdline"
	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
)

// LoadBSS loads boot parameters from a dump: the JSON array that GET /boot/v1/bootparameters
// returns. Entries for hosts that are not in the dump are kept. Running machines get the kernel
// command line and image of the dump, as if they had booted with it. A malformed dump, or an entry
// without host and image, is Invalid, and changes nothing.
func (c clusterInternals) LoadBSS(r io.Reader) error {
	var dump []membss.BootParams
	if err := json.NewDecoder(r).Decode(&dump); err != nil {
		return lifecycle.Invalid.Errorf("want the array that GET /boot/v1/bootparameters prints: %w", err)
	}
	for i, p := range dump {
		if len(p.Hosts) == 0 && p.Kernel == "" && p.Initrd == "" {
			return lifecycle.Invalid.Errorf("entry %d of %d names neither a host nor an image", i+1, len(dump))
		}
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()

	c.bss.LoadDump(dump)
	c.initJoinCommand() // the dump may name another first master
	c.initEtcd()

	for _, m := range c.machines {
		namesMachine := func(p membss.BootParams) bool { return slices.Contains(p.Hosts, m.node.XName) }
		if m.up && slices.ContainsFunc(dump, namesMachine) {
			m.cmdline, _ = c.bss.KernelCommandLine(m.node.XName)
			m.image = cmdline.Value(m.cmdline, "metal.server")
		}
	}
	return nil
}

// NodesFromSLS returns the nodes in SLS's response to GET
// /v1/search/hardware?extra_properties.Role=Management, sorted by name. Name is the first alias,
// Role the SubRole, and BMC the Parent. Use the nodes in a [Layout] to simulate a real site. Errors
// are Invalid: a malformed response, an entry without an alias, an unknown sub-role, or a duplicate
// name.
func NodesFromSLS(r io.Reader) ([]lifecycle.Node, error) {
	var response []membss.SLSHardware
	if err := json.NewDecoder(r).Decode(&response); err != nil {
		return nil, lifecycle.Invalid.Errorf("want the array that the search for management nodes returns: %w", err)
	}

	var nodes []lifecycle.Node
	seen := map[string]bool{}
	for _, h := range response {
		n, err := nodeFromSLS(h)
		if err != nil {
			return nil, lifecycle.Invalid.Errorf("%s: %w", h.XName, err)
		}
		if seen[n.Name] || seen[n.XName] {
			return nil, lifecycle.Invalid.Errorf("%s (%s) is there twice", n.XName, n.Name)
		}
		seen[n.Name], seen[n.XName] = true, true
		nodes = append(nodes, n)
	}

	slices.SortFunc(nodes, func(a, b lifecycle.Node) int { return strings.Compare(a.Name, b.Name) })
	return nodes, nil
}

func nodeFromSLS(h membss.SLSHardware) (lifecycle.Node, error) {
	sub, _ := h.ExtraProperties["SubRole"].(string)
	n := lifecycle.Node{XName: h.XName, BMC: h.Parent, Role: lifecycle.Role(strings.ToLower(sub))}
	if aliases, _ := h.ExtraProperties["Aliases"].([]any); len(aliases) > 0 {
		n.Name, _ = aliases[0].(string)
	}

	switch {
	case h.XName == "" || h.Parent == "":
		return n, fmt.Errorf("an entry needs Xname and Parent")
	case n.Role != lifecycle.Master && n.Role != lifecycle.Worker && n.Role != lifecycle.Storage:
		return n, fmt.Errorf("the sub-role is %q: want Master, Worker or Storage", sub)
	}
	return n, lifecycle.CheckName(n.Name)
}

// SLSHardwareOf returns the node's entry in SLS, with the NID but without times.
func (c clusterInternals) SLSHardwareOf(n lifecycle.Node) membss.SLSHardware {
	c.mu.Lock()
	defer c.mu.Unlock()

	extra := map[string]any{"Aliases": []any{n.Name}, "Role": "Management", "SubRole": membss.FormatSubRole(n.Role)}
	if comp, ok := c.bss.NodeView().ComponentByXName(n.XName); ok {
		extra["NID"] = comp.NID
	}

	parent := n.BMC // in SLS, the parent is an xname and not an address
	if i := strings.LastIndexByte(n.XName, 'n'); i > 0 {
		parent = n.XName[:i]
	}

	return membss.SLSHardware{
		Parent: parent, XName: n.XName, Type: "comptype_node", Class: "River", TypeString: "Node",
		ExtraProperties: extra,
	}
}

// LoadHSM replaces the boot script service's hardware inventory by that in a file. The file has the
// form of hms-bss's option `-hsm file:`, with Components, and IPAddresses to identify calling
// nodes. LoadHSM changes no machine. A malformed file is Invalid, and changes nothing.
func (c clusterInternals) LoadHSM(r io.Reader) error {
	var file struct {
		Components  []membss.Component
		IPAddresses map[string]struct{ ComponentID string }
	}
	if err := json.NewDecoder(r).Decode(&file); err != nil {
		return lifecycle.Invalid.Errorf("want an HSM file with Components and IPAddresses: %w", err)
	}

	addresses := map[string]string{}
	for ip, iface := range file.IPAddresses {
		addresses[ip] = iface.ComponentID
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.bss.SetInventory(file.Components, addresses)
	return nil
}

package membss

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// Component is a node in the boot script service's copy of the hardware inventory (State/Components
// and Inventory of HSM v2, joined).
type Component struct {
	ID              string      `json:"ID"`
	Type            string      `json:"Type"`
	State           string      `json:"State,omitempty"`
	Flag            string      `json:"Flag,omitempty"`
	Enabled         *bool       `json:"Enabled,omitempty"`
	Role            string      `json:"Role,omitempty"`
	SubRole         string      `json:"SubRole,omitempty"`
	NID             json.Number `json:"NID,omitempty"`
	NetType         string      `json:"NetType,omitempty"`
	Arch            string      `json:"Arch,omitempty"`
	FQDN            string      `json:"FQDN"`
	MAC             []string    `json:"MAC"`
	EndpointEnabled bool        `json:"EndpointEnabled"`
}

// inventory is the boot script service's copy of the hardware inventory.
type inventory struct {
	components []Component
	addresses  map[string]string // IP address -> xname
}

// addNode adds a node with generated data: NIDs from 100001, addresses from 10.252.1.4, and MAC
// addresses that are the same in each run.
func (inv *inventory) addNode(n lifecycle.Node) {
	enabled := true
	i := len(inv.components)
	sum := sha256.Sum256([]byte("mac " + n.XName))
	inv.components = append(inv.components, Component{
		ID: n.XName, Type: "Node", State: "Ready", Flag: "OK", Enabled: &enabled,
		Role: "Management", SubRole: FormatSubRole(n.Role), NID: json.Number(fmt.Sprint(100001 + i)),
		NetType: "Sling", Arch: "X86",
		FQDN: n.Name, MAC: []string{fmt.Sprintf("98:03:9b:%02x:%02x:%02x", sum[0], sum[1], sum[2])},
		EndpointEnabled: true,
	})

	if inv.addresses == nil {
		inv.addresses = map[string]string{}
	}
	inv.addresses[fmt.Sprintf("10.252.%d.%d", 1+i/250, 4+i%250)] = n.XName
}

// FormatSubRole returns a role in the spelling of HSM and SLS: "Master".
func FormatSubRole(r lifecycle.Role) string {
	if r == "" {
		return ""
	}
	return strings.ToUpper(string(r[:1])) + string(r[1:])
}

func (inv *inventory) findComponent(match func(Component) bool) (Component, bool) {
	i := slices.IndexFunc(inv.components, match)
	if i < 0 {
		return Component{}, false
	}
	return inv.components[i], true
}

func (inv *inventory) componentByXName(name string) (Component, bool) {
	return inv.findComponent(func(c Component) bool { return c.ID == name })
}

func (inv *inventory) componentByMAC(mac string) (Component, bool) {
	same := func(m string) bool { return strings.EqualFold(m, mac) }
	return inv.findComponent(func(c Component) bool {
		return !strings.EqualFold(c.State, "empty") && slices.ContainsFunc(c.MAC, same)
	})
}

func (inv *inventory) componentByNID(nid int64) (Component, bool) {
	return inv.findComponent(func(c Component) bool {
		n, err := c.NID.Int64()
		return err == nil && n == nid
	})
}

// SetInventory replaces the hardware inventory, as the option `-hsm file:` of hms-bss does.
// addresses maps IP addresses to xnames.
func (s *Store) SetInventory(components []Component, addresses map[string]string) {
	s.hsm = inventory{components: components, addresses: addresses}
}

// SLSHardware is an entry of the system layout service, SLS (hms-sls, GenericHardware).
type SLSHardware struct {
	Parent          string         `json:"Parent"`
	XName           string         `json:"Xname"`
	Type            string         `json:"Type"`
	Class           string         `json:"Class"`
	TypeString      string         `json:"TypeString"`
	LastUpdated     int64          `json:"LastUpdated,omitempty"` // Unix seconds
	LastUpdatedTime string         `json:"LastUpdatedTime,omitempty"`
	ExtraProperties map[string]any `json:"ExtraProperties,omitempty"`
}

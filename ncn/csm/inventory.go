package csm

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/cache"
	"github.com/ncnkit/lifecycle/internal/httpx"
)

// inventoryTTL is how long an SLS response is cached. Adding a node is a manual procedure that
// takes hours, so the inventory changes slowly.
const inventoryTTL = 30 * time.Second

// slsInventory implements [lifecycle.Inventory] with SLS: GET
// {gateway}/apis/sls/v1/search/hardware?extra_properties.Role=Management.
//
// A node is an entry with the role Management and the sub-role Master, Worker or Storage; other
// sub-roles are ignored. The node's name is the entry's first alias, even if it was looked up by
// another alias. Aliases must match exactly. Unless Config.Nodes overrides them, BMC is
// "<name>-mgmt" and Addr is empty.
//
// One bad entry fails the whole inventory, because a missing node makes a quorum look safer than it
// is. Errors:
//
//   - Invalid: an alias is not an RFC 1123 name, or is "reboot" or "rebuild" (paths of the REST
//     service); a node has no alias; or a node's parent is not its BMC.
//   - Conflict: two nodes have the same alias.
//   - NotFound: there are no nodes at all.
//   - Unauthenticated, Denied, Unavailable, Invalid, Canceled, Timeout: the request failed.
//
// Responses are cached for 30 s; errors are not cached. The client is safe for concurrent use, and
// concurrent calls share one request.
type slsInventory struct {
	http   *httpx.Client
	nodes  map[string]Override
	cached *cache.Value[*inventorySnapshot]
}

// inventorySnapshot is one parsed SLS response. It is immutable.
type inventorySnapshot struct {
	nodes         []lifecycle.Node
	byAlias       map[string]int
	otherSubRoles map[string]string // alias -> sub-role, of management nodes with other sub-roles
}

var _ lifecycle.Inventory = (*slsInventory)(nil)

// newSLSInventory does no I/O. If cfg is invalid, the first request returns Invalid.
func newSLSInventory(cfg Config) *slsInventory {
	return &slsInventory{
		http:   cfg.newServiceClient("SLS", "/apis/sls", 8<<20),
		nodes:  maps.Clone(cfg.Nodes),
		cached: cache.NewValue[*inventorySnapshot](),
	}
}

// Node returns the node of that name or alias, or a NotFound error. A malformed name is Invalid.
func (i *slsInventory) Node(ctx context.Context, name string) (lifecycle.Node, error) {
	if err := lifecycle.CheckName(name); err != nil {
		return lifecycle.Node{}, lifecycle.Wrap(err, "")
	}
	snapshot, err := i.cachedSnapshot(ctx)
	if err != nil {
		return lifecycle.Node{}, lifecycle.Wrap(err, name)
	}

	if index, ok := snapshot.byAlias[name]; ok {
		return snapshot.nodes[index], nil
	}
	if subRole, ok := snapshot.otherSubRoles[name]; ok {
		return lifecycle.Node{}, lifecycle.Wrap(lifecycle.NotFound.Errorf(
			"SLS gives it the sub-role %q: only Master, Worker and Storage nodes can be maintained", subRole), name)
	}
	return lifecycle.Node{}, lifecycle.Wrap(lifecycle.NotFound.Errorf(
		"no management node in SLS has this alias: check the name"), name)
}

// Nodes returns all nodes, sorted by name. An empty inventory is a NotFound error.
func (i *slsInventory) Nodes(ctx context.Context) ([]lifecycle.Node, error) {
	snapshot, err := i.cachedSnapshot(ctx)
	if err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	return slices.Clone(snapshot.nodes), nil
}

func (i *slsInventory) cachedSnapshot(ctx context.Context) (*inventorySnapshot, error) {
	return i.cached.Get(ctx, false, "SLS to respond to another caller", i.fetchSnapshot)
}

func (i *slsInventory) fetchSnapshot(ctx context.Context) (*inventorySnapshot, time.Time, error) {
	var found []slsHardware
	r := httpx.Request{
		Method: http.MethodGet, Path: "/v1/search/hardware", Query: url.Values{"extra_properties.Role": {"Management"}},
	}
	if _, err := i.http.Do(ctx, r, &found); err != nil {
		return nil, time.Time{}, err
	}
	snapshot, err := i.buildSnapshot(found)
	return snapshot, time.Now().Add(inventoryTTL), err
}

// slsHardware holds the needed fields of an SLS entry (hms-sls, GenericHardware).
type slsHardware struct {
	Parent, Xname, TypeString string

	ExtraProperties struct {
		Aliases       []string
		Role, SubRole string
	}
}

var (
	rolesBySubRole = map[string]lifecycle.Role{
		"Master": lifecycle.Master, "Worker": lifecycle.Worker, "Storage": lifecycle.Storage,
	}
	nodeXNamePattern = regexp.MustCompile(`^(x[0-9]+c[0-9]+s[0-9]+b[0-9]+)n[0-9]+$`)
)

func (i *slsInventory) buildSnapshot(found []slsHardware) (*inventorySnapshot, error) {
	snapshot := &inventorySnapshot{byAlias: map[string]int{}, otherSubRoles: map[string]string{}}
	slices.SortFunc(found, func(a, b slsHardware) int { return strings.Compare(a.firstAlias(), b.firstAlias()) })

	for _, h := range found {
		// The query already filters by role, but safety depends on it, so check again.
		if h.ExtraProperties.Role != "Management" {
			continue
		}
		if _, ours := rolesBySubRole[h.ExtraProperties.SubRole]; !ours {
			for _, alias := range h.ExtraProperties.Aliases {
				snapshot.otherSubRoles[alias] = h.ExtraProperties.SubRole
			}
			continue
		}

		node, err := i.nodeFromHardware(h)
		if err != nil {
			return nil, err
		}
		snapshot.nodes = append(snapshot.nodes, node)
		for _, alias := range h.ExtraProperties.Aliases {
			if other, taken := snapshot.byAlias[alias]; taken && other != len(snapshot.nodes)-1 {
				return nil, lifecycle.Conflict.Errorf("SLS gives the alias %q to %s and to %s: correct one of them",
					alias, snapshot.nodes[other].XName, h.Xname)
			}
			snapshot.byAlias[alias] = len(snapshot.nodes) - 1
		}
	}

	if len(snapshot.nodes) == 0 {
		return nil, lifecycle.NotFound.Errorf(
			"SLS lists no management node: check that SLS is loaded, and that the gateway belongs to the right site")
	}
	return snapshot, nil
}

func (h slsHardware) firstAlias() string {
	if len(h.ExtraProperties.Aliases) == 0 {
		return ""
	}
	return h.ExtraProperties.Aliases[0]
}

func (i *slsInventory) nodeFromHardware(h slsHardware) (lifecycle.Node, error) {
	fail := func(format string, args ...any) (lifecycle.Node, error) {
		return lifecycle.Node{}, lifecycle.Invalid.Errorf("SLS entry %q: "+format, append([]any{h.Xname}, args...)...)
	}

	match := nodeXNamePattern.FindStringSubmatch(h.Xname)
	switch {
	case match == nil:
		return fail("not the xname of a node: correct the entry")
	case h.Parent != match[1]:
		return fail("its parent %q is not the BMC of its xname: correct the entry", h.Parent)
	case h.firstAlias() == "":
		return fail("it has no alias: give it the node's name")
	}
	for _, alias := range h.ExtraProperties.Aliases {
		if err := lifecycle.CheckName(alias); err != nil {
			return fail("%w: correct the alias", err)
		}
		if alias == "reboot" || alias == "rebuild" {
			return fail("a node cannot be called %q, which is a path of the REST service: rename it", alias)
		}
	}

	name := h.firstAlias()
	override := i.nodes[name]
	return lifecycle.Node{
		Name: name, Role: rolesBySubRole[h.ExtraProperties.SubRole], XName: h.Xname,
		Addr: override.Addr, BMC: cmp.Or(override.BMC, name+"-mgmt"), Group: override.Group,
	}, nil
}

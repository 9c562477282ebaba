// Package hsm implements crus.Groups: it reads and changes node groups in the Hardware State
// Manager (Cray-HPE/hms-smd and OpenCHAMI/smd, API version 2).
//
//	groups := hsm.New(hsm.Config{URL: "https://api-gw-service-nmn.local/apis/smd/hsm/v2", Tokens: tokens})
//
// The client can also look up NIDs, from which clusters derive their Slurm node names.
package hsm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/internal/httpx"
)

// Config configures access to HSM.
type Config struct {
	URL string // base URL with the version: "https://api-gw-service-nmn.local/apis/smd/hsm/v2"
	// HTTP sets the CA bundle, proxy, tracing, and the timeout for each request attempt. Default: a
	// plain client with a 30 s timeout.
	HTTP   *http.Client
	Tokens lifecycle.TokenSource // nil means that no token is sent
}

// Client implements [crus.Groups] for HSM. It is safe for concurrent use.
//
// Errors: NotFound for an unknown group; Conflict for a node that is in another group of the same
// exclusive set; Invalid, Unauthenticated, Denied, Unavailable, Canceled and Timeout.
type Client struct {
	http *httpx.Client

	mu   sync.Mutex
	nids map[string]string // by xname
}

var _ crus.Groups = (*Client)(nil)

// New returns a client. It does no I/O; an invalid Config is reported as Invalid on first use.
func New(cfg Config) *Client {
	return &Client{
		http: httpx.New(httpx.Config{
			Service: "HSM", URL: cfg.URL, HTTP: cfg.HTTP, Tokens: cfg.Tokens, MaxBytes: 64 << 20,
		}),
	}
}

// Members implements [crus.Groups].
func (c *Client) Members(ctx context.Context, label string) ([]string, error) {
	list, err := c.listMembers(ctx, label)
	return list, lifecycle.Wrap(err, "")
}

func membersPath(label string) string { return "/groups/" + url.PathEscape(label) + "/members" }

func (c *Client) listMembers(ctx context.Context, label string) ([]string, error) {
	if label == "" {
		return nil, lifecycle.Invalid.Errorf("the group has no label")
	}

	var response struct {
		IDs []string `json:"ids"`
	}
	_, err := c.http.Do(ctx, httpx.Request{Method: http.MethodGet, Path: membersPath(label)}, &response)
	return response.IDs, err
}

// Add implements [crus.Groups]. It sends one request per node, as HSM requires.
func (c *Client) Add(ctx context.Context, label string, xnames []string) error {
	return lifecycle.Wrap(c.setMembership(ctx, label, xnames, inGroup), "")
}

// Remove implements [crus.Groups]. It sends one request per node, as HSM requires.
func (c *Client) Remove(ctx context.Context, label string, xnames []string) error {
	return lifecycle.Wrap(c.setMembership(ctx, label, xnames, notInGroup), "")
}

// The values of wantMember in setMembership.
const (
	inGroup    = true
	notInGroup = false
)

// setMembership adds nodes to the group, or removes them.
func (c *Client) setMembership(ctx context.Context, label string, xnames []string, wantMember bool) error {
	members, err := c.listMembers(ctx, label)
	if err != nil {
		return err
	}

	for _, xname := range xnames {
		if slices.Contains(members, xname) == wantMember {
			continue
		}
		if err := c.changeMember(ctx, label, xname, wantMember); err != nil {
			return fmt.Errorf("group %s, node %s: %w", label, xname, err)
		}
	}
	return nil
}

// changeMember adds one node to the group, or removes it.
func (c *Client) changeMember(ctx context.Context, label, xname string, wantMember bool) error {
	path := membersPath(label)
	r := httpx.Request{Method: http.MethodDelete, Path: path + "/" + url.PathEscape(xname), Repeatable: true}
	if wantMember {
		r = httpx.Request{Method: http.MethodPost, Path: path, JSON: map[string]string{"id": xname}, Repeatable: true}
	}

	_, err := c.http.Do(ctx, r, nil)
	if errors.Is(err, lifecycle.Conflict) || errors.Is(err, lifecycle.NotFound) {
		// Either someone else just made the same change, or HSM rejected it. Re-read the group to
		// find out which.
		members, readErr := c.listMembers(ctx, label)
		if readErr == nil && slices.Contains(members, xname) == wantMember {
			return nil
		}
	}
	return err
}

// NodeNames returns the Slurm name of each node, such as nid000001 for the node with NID 1, or ""
// for a node that HSM does not know. NIDs are cached, and HSM is queried again if a node is not in
// the cache.
func (c *Client) NodeNames(ctx context.Context, xnames []string) ([]string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if slices.ContainsFunc(xnames, func(x string) bool { return c.nids[x] == "" }) {
		all, err := c.listNodes(ctx)
		if err != nil {
			return nil, lifecycle.Wrap(err, "")
		}
		c.nids = map[string]string{}
		for _, node := range all {
			if nid, err := node.NID.Int64(); err == nil {
				c.nids[node.ID] = fmt.Sprintf("nid%06d", nid)
			}
		}
	}

	names := make([]string, len(xnames))
	for i, x := range xnames {
		names[i] = c.nids[x]
	}
	return names, nil
}

// RoleMembers returns the nodes that have a role, such as Compute, or a role and subrole, such as
// Application_UAN.
func (c *Client) RoleMembers(ctx context.Context, role string) (xnames []string, err error) {
	all, err := c.listNodes(ctx)
	for _, node := range all {
		if role == node.Role || role == node.Role+"_"+node.SubRole {
			xnames = append(xnames, node.ID)
		}
	}
	return xnames, lifecycle.Wrap(err, "")
}

type component struct {
	ID, Role, SubRole string
	NID               json.Number
}

func (c *Client) listNodes(ctx context.Context) ([]component, error) {
	var response struct{ Components []component }
	r := httpx.Request{Method: http.MethodGet, Path: "/State/Components", Query: url.Values{"type": {"Node"}}}
	_, err := c.http.Do(ctx, r, &response)
	return response.Components, err
}

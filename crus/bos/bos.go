// Package bos implements crus.Boot: it reboots compute nodes through the Boot Orchestration Service
// (Cray-HPE/bos, API version 2).
//
//	boot := bos.New(bos.Config{URL: "https://api-gw-service-nmn.local/apis/bos", Tokens: tokens, Inventory: hsm.New(…)})
//
// A "complete" BOS session is not necessarily a successful one: nodes may have failed, been left
// out because they are locked or disabled in HSM, or been taken over by another session. The client
// therefore queries the status of each node.
//
// BOS sessions are named after the request ID. A component keeps the name of its last session even
// after that session is deleted, and deleting a session does not stop its reboots.
package bos

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/internal/httpx"
)

// Config configures access to BOS.
type Config struct {
	URL string // base URL without the version: "https://api-gw-service-nmn.local/apis/bos"
	// HTTP sets the CA bundle, proxy, tracing, and the timeout for each request attempt. Default: a
	// plain client with a 30 s timeout.
	HTTP   *http.Client
	Tokens lifecycle.TokenSource // nil means that no token is sent

	// Inventory resolves the groups and roles that templates refer to. If nil, a template with
	// groups or roles is assumed to cover all nodes.
	Inventory Inventory
	// SkipValidation accepts templates that BOS does not report as valid. This can be necessary
	// because BOS does not distinguish warnings from errors.
	SkipValidation bool
}

// Inventory looks up nodes by group or role. Package crus/hsm implements it.
type Inventory interface {
	Members(ctx context.Context, label string) ([]string, error)
	RoleMembers(ctx context.Context, role string) ([]string, error)
}

// client is the crus.Boot that [New] returns.
type client struct {
	http *httpx.Client
	cfg  Config
}

var _ crus.Boot = (*client)(nil)

// New returns a [crus.Boot] backed by BOS. It does no I/O; an invalid Config is reported as Invalid
// on first use.
//
// BOS considers a node stable only if it reports the template's boot artifacts, so [crus.BootDone]
// verifies the image. Cancel deletes pending sessions that include any of the nodes, and disables
// the components that BOS is working on. It cannot undo a power command that BOS has already sent.
//
// Errors: NotFound for an unknown template; Invalid for a template that BOS rejects;
// Unknown if the response to Start was lost; Unauthenticated, Denied, Unavailable, Canceled and
// Timeout.
func New(cfg Config) crus.Boot {
	httpConfig := httpx.Config{Service: "BOS", URL: cfg.URL, HTTP: cfg.HTTP, Tokens: cfg.Tokens, MaxBytes: 64 << 20}
	return &client{http: httpx.New(httpConfig), cfg: cfg}
}

// getJSON sends a GET request to BOS. A 404 counts as NotFound only if BOS itself sent it, because
// a gateway that is starting up may not have a route to BOS yet.
func (c *client) getJSON(ctx context.Context, path string, query url.Values, out any) error {
	_, err := c.http.Do(ctx, httpx.Request{Method: http.MethodGet, Path: path, Query: query}, out)
	var status *httpx.StatusError
	if errors.As(err, &status) && status.Status == http.StatusNotFound && !status.Problem {
		return lifecycle.Unavailable.Errorf("no response from BOS: %w", status)
	}
	return err
}

// Traits implements [crus.Boot].
func (*client) Traits() crus.BootTraits { return crus.BootTraits{PowersOn: true, Queues: true} }

// CheckCanBoot implements [crus.Boot].
func (c *client) CheckCanBoot(ctx context.Context, template string, xnames []string) error {
	return lifecycle.Wrap(c.checkTemplateCoversNodes(ctx, template, xnames), "")
}

type bootSet struct {
	Nodes  []string `json:"node_list"`
	Groups []string `json:"node_groups"`
	Roles  []string `json:"node_roles_groups"`
}

func (c *client) checkTemplateCoversNodes(ctx context.Context, name string, xnames []string) error {
	if name == "" {
		return lifecycle.Invalid.Errorf("BOS needs the name of a template")
	}

	var template struct {
		Sets map[string]bootSet `json:"boot_sets"`
	}
	if err := c.getJSON(ctx, "/v2/sessiontemplates/"+url.PathEscape(name), nil, &template); err != nil {
		return err
	}

	if !c.cfg.SkipValidation {
		var verdict string // BOS returns status 200 whether or not the template is valid
		if err := c.getJSON(ctx, "/v2/sessiontemplatesvalid/"+url.PathEscape(name), nil, &verdict); err != nil {
			return err
		}
		if verdict != "Valid" {
			return lifecycle.Invalid.Errorf("BOS reports the template %s as invalid: %.500q", name, verdict)
		}
	}

	return c.checkSetsCoverNodes(ctx, name, template.Sets, xnames)
}

// checkSetsCoverNodes returns an error if a node is in none of the template's boot sets.
func (c *client) checkSetsCoverNodes(
	ctx context.Context, template string, sets map[string]bootSet, xnames []string,
) error {
	var groups []string
	covered := map[string]bool{}
	for _, set := range sets {
		groups = append(groups, set.Groups...)
		needsInventory := len(set.Groups) > 0 || len(set.Roles) > 0
		if needsInventory && c.cfg.Inventory == nil {
			return nil // the set is assumed to cover all nodes
		}
		nodes, err := c.listBootSetNodes(ctx, set)
		if err != nil {
			return err
		}
		for _, x := range nodes {
			covered[x] = true
		}
	}

	missing := slices.DeleteFunc(slices.Clone(xnames), func(x string) bool { return covered[x] })
	if len(missing) > 0 {
		return lifecycle.Invalid.Errorf("%w", &crus.UncoveredError{Template: template, Nodes: missing, Groups: groups})
	}
	return nil
}

// listBootSetNodes returns the nodes in a boot set. Like BOS, it ignores unknown groups.
func (c *client) listBootSetNodes(ctx context.Context, set bootSet) ([]string, error) {
	nodes := set.Nodes
	for i, name := range slices.Concat(set.Groups, set.Roles) {
		find := c.cfg.Inventory.RoleMembers
		if i < len(set.Groups) {
			find = c.cfg.Inventory.Members
		}
		members, err := find(ctx, name)
		if err != nil && !errors.Is(err, lifecycle.NotFound) {
			return nil, err
		}
		nodes = append(nodes, members...)
	}
	return nodes, nil
}

// xnamePattern matches node xnames. BOS interprets anything else in a limit as a group, a role or
// an operator.
var xnamePattern = regexp.MustCompile(`^x[0-9]+c[0-9]+s[0-9]+b[0-9]+n[0-9]+$`)

// Start implements [crus.Boot]. The session is limited to the nodes.
func (c *client) Start(ctx context.Context, id, template string, xnames []string) error {
	return lifecycle.Wrap(c.createRebootSession(ctx, id, template, xnames), "")
}

func (c *client) createRebootSession(ctx context.Context, id, template string, xnames []string) error {
	if len(xnames) == 0 {
		return lifecycle.Invalid.Errorf("no nodes are selected: BOS would reboot all of the template %s", template)
	}
	for _, x := range xnames {
		if !xnamePattern.MatchString(x) {
			return lifecycle.Invalid.Errorf("%.64q is not the xname of a node", x)
		}
	}

	limit := strings.Join(slices.Sorted(slices.Values(xnames)), ",")
	name := fmt.Sprintf("%s-%.5x", id, sha256.Sum256([]byte(limit)))

	// Check whether the session exists, because older versions of BOS would replace it and reboot
	// its nodes again.
	var session struct{}
	err := c.getJSON(ctx, "/v2/sessions/"+url.PathEscape(name), nil, &session)
	if err == nil {
		return nil
	}
	if !errors.Is(err, lifecycle.NotFound) {
		return err
	}

	body := map[string]string{"name": name, "operation": "reboot", "template_name": template, "limit": limit}
	_, err = c.http.Do(ctx, httpx.Request{Method: http.MethodPost, Path: "/v2/sessions", JSON: body}, nil)
	var status *httpx.StatusError
	if errors.As(err, &status) && status.Status == http.StatusConflict { // the session already exists
		return nil
	}
	return err
}

// withdrawnMessage is the error that Cancel sets on a component. Without it, a component that was
// disabled before BOS started on it would look as if it had booted.
const withdrawnMessage = "the reboot was withdrawn"

type component struct {
	ID      string `json:"id"`
	Enabled bool   `json:"enabled"` // BOS is working on it, even if its status is "stable"
	Error   string `json:"error"`
	Session string `json:"session"`
	Status  struct {
		Status string `json:"status"`
	} `json:"status"`
}

type session struct {
	Name       string `json:"name"`
	Limit      string `json:"limit"`
	Components string `json:"components"` // the nodes in Limit that BOS has accepted
	Status     struct {
		Status string `json:"status"`
		Error  string `json:"error"`
	} `json:"status"`
}

func isSessionOfRequest(session, id string) bool { return strings.HasPrefix(session, id+"-") }

// maxIDs keeps a request within the 4 KiB that uWSGI accepts by default.
const maxIDs = 100

func (c *client) readComponents(ctx context.Context, xnames []string) (map[string]component, error) {
	byID := map[string]component{}
	for ids := range slices.Chunk(xnames, maxIDs) {
		var list []component
		if err := c.getJSON(ctx, "/v2/components", url.Values{"ids": {strings.Join(ids, ",")}}, &list); err != nil {
			return nil, err
		}
		for _, n := range list {
			byID[n.ID] = n
		}
	}
	return byID, nil
}

// readSessionsByNode returns a request's sessions, keyed by each node in their limits.
func (c *client) readSessionsByNode(ctx context.Context, id string, query url.Values) (map[string]session, error) {
	var all []session
	err := c.getJSON(ctx, "/v2/sessions", query, &all)
	if err != nil {
		return nil, err
	}

	byNode := map[string]session{}
	for _, s := range all {
		for x := range strings.SplitSeq(s.Limit, ",") {
			if isSessionOfRequest(s.Name, id) && byNode[x].Status.Status != "pending" {
				byNode[x] = s
			}
		}
	}
	return byNode, nil
}

// Status implements [crus.Boot]. BOS considers a node stable only if it reports the template's boot
// artifacts, so [crus.BootDone] verifies the image.
func (c *client) Status(ctx context.Context, id string, xnames []string) ([]crus.BootStatus, error) {
	components, err := c.readComponents(ctx, xnames)
	if err != nil {
		return nil, lifecycle.Wrap(err, "")
	}

	var sessions map[string]session
	isUnassigned := func(x string) bool { return !isSessionOfRequest(components[x].Session, id) }
	if slices.ContainsFunc(xnames, isUnassigned) {
		sessions, err = c.readSessionsByNode(ctx, id, nil)
		if err != nil {
			return nil, lifecycle.Wrap(err, "")
		}
		// Read the components again, because BOS may have set up a session in the meantime.
		components, err = c.readComponents(ctx, xnames)
		if err != nil {
			return nil, lifecycle.Wrap(err, "")
		}
	}

	all := make([]crus.BootStatus, len(xnames))
	for i, x := range xnames {
		all[i].State, all[i].Message = bootStateOf(id, components[x], sessions[x])
	}
	return all, nil
}

func bootStateOf(id string, node component, s session) (crus.BootState, string) {
	isOurs := isSessionOfRequest(node.Session, id)
	switch {
	case isOurs && node.Enabled:
		return crus.BootRunning, node.Status.Status
	case isOurs && node.Status.Status == "stable" && node.Error != withdrawnMessage:
		return crus.BootDone, ""
	case isOurs:
		return crus.BootFailed, cmp.Or(node.Error, node.Status.Status)
	case s.Name == "":
		return crus.BootNone, "BOS has no session for the node"
	case s.Status.Status == "pending":
		return crus.BootRunning, "the session " + s.Name + " is pending"
	case node.Enabled || s.hasAccepted(node.ID):
		return crus.BootFailed, fmt.Sprintf("the session %q has taken over the node", node.Session)
	}
	return crus.BootSkipped, cmp.Or(s.Status.Error, "BOS left the node out: is it locked or disabled in HSM?")
}

// hasAccepted reports whether BOS lists the node among the session's components.
func (s session) hasAccepted(xname string) bool {
	return xname != "" && slices.Contains(strings.Split(s.Components, ","), xname)
}

// Cancel implements [crus.Boot]. It deletes pending sessions that include any of the nodes, and
// disables the components that BOS is working on. It cannot undo a power command that BOS has
// already sent.
func (c *client) Cancel(ctx context.Context, id string, xnames []string) error {
	return lifecycle.Wrap(c.cancelPendingReboots(ctx, id, xnames), "")
}

func (c *client) cancelPendingReboots(ctx context.Context, id string, xnames []string) error {
	if err := c.deletePendingSessions(ctx, id, xnames); err != nil {
		return err
	}
	return c.disableComponents(ctx, id, xnames)
}

// deletePendingSessions deletes the request's pending sessions that include any of the nodes.
func (c *client) deletePendingSessions(ctx context.Context, id string, xnames []string) error {
	pending, err := c.readSessionsByNode(ctx, id, url.Values{"status": {"pending"}})
	if err != nil {
		return err
	}

	isDeleted := map[string]bool{}
	for _, xname := range xnames {
		name := pending[xname].Name
		if name == "" || isDeleted[name] {
			continue
		}
		isDeleted[name] = true

		r := httpx.Request{Method: http.MethodDelete, Path: "/v2/sessions/" + url.PathEscape(name), Repeatable: true}
		if _, err := c.http.Do(ctx, r, nil); err != nil && !errors.Is(err, lifecycle.NotFound) {
			return err
		}
	}
	return nil
}

// disableComponents stops BOS from working on the nodes that it is rebooting for the request.
func (c *client) disableComponents(ctx context.Context, id string, xnames []string) error {
	components, err := c.readComponents(ctx, xnames)
	if err != nil {
		return err
	}

	for _, x := range xnames {
		if n := components[x]; n.Enabled && isSessionOfRequest(n.Session, id) {
			r := httpx.Request{Method: http.MethodPatch, Path: "/v2/components/" + url.PathEscape(x), Repeatable: true,
				JSON: map[string]any{"enabled": false, "error": withdrawnMessage}}
			if _, err := c.http.Do(ctx, r, nil); err != nil {
				return err
			}
		}
	}
	return nil
}

package redfish

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

const maxSystems = 16 // maximum number of systems that are searched

// resource is one Redfish resource.
type resource struct {
	path string
	etag string
	jsonObject
}

// discoverServicePaths reads the service root, which needs no authentication.
func (t *session) discoverServicePaths(ctx context.Context) error {
	o, a, err := t.getWithRetry(ctx, request{method: http.MethodGet, path: rootPath, anonymous: true}, t.sendOnce)
	switch {
	case a.status == http.StatusNotFound:
		return t.errorf(lifecycle.Invalid,
			"the BMC at %s does not speak Redfish, or it is disabled: enable it, or use package ipmi", t.addr)
	case err != nil:
		return err
	}
	t.sessionsPath = sessionsPath
	if link := o.getObject("Links").getObject("Sessions").getString("@odata.id"); link != "" {
		if t.sessionsPath, err = resolveLocalLink(link, t.addr); err != nil {
			return t.errorf(lifecycle.Invalid, "%w", err)
		}
	}
	link := o.getObject("Systems").getString("@odata.id")
	if link == "" {
		return t.errorf(lifecycle.Invalid,
			"the BMC at %s has no Systems: check that the address is that of a machine's BMC, not of a "+
				"chassis controller", t.addr)
	}
	systems, err := resolveLocalLink(link, t.addr)
	if err != nil {
		return t.errorf(lifecycle.Invalid, "%w", err)
	}
	t.systemsPath = systems
	return nil
}

// readComputerSystem reads the ComputerSystem of the machine: see Config.Systems.
func (t *session) readComputerSystem(ctx context.Context) (resource, error) {
	if t.systemPath != "" {
		r, err := t.readResource(ctx, t.systemPath)
		if lifecycle.KindOf(err) != lifecycle.NotFound {
			return t.checkSystemIdentity(r, err)
		}
		t.systemPath, t.usesSettingsObject = "", false // the path has changed, for example after a firmware upgrade
	}
	if err := t.discoverServicePaths(ctx); err != nil {
		return resource{}, err
	}
	o, _, err := t.getJSONObject(ctx, t.systemsPath)
	if err != nil {
		return resource{}, err
	}
	members := o.getObjects("Members")
	if len(members) == 0 {
		return resource{}, t.errorf(lifecycle.Unavailable,
			"the BMC at %s lists no System: wait until it has started, or look at its event log", t.addr)
	}
	return t.selectSystem(ctx, members)
}

// selectSystem finds the machine among the members of Systems. Other members need not respond: a
// GPU baseboard is a System too, and does not respond while the machine is off.
func (t *session) selectSystem(ctx context.Context, members []jsonObject) (resource, error) {
	var others []string
	var unread error
	for i, m := range members[:min(len(members), maxSystems)] {
		path, err := resolveLocalLink(m.getString("@odata.id"), t.addr)
		if err != nil {
			return resource{}, t.errorf(lifecycle.Invalid, "%w", err)
		}
		limit := t.cfg.Timeout
		if end, ok := ctx.Deadline(); ok && i < len(members)-1 {
			limit = time.Until(end) / 2 // leaves time for the members after one that hangs
		}
		reading, cancel := context.WithTimeout(ctx, limit)
		r, err := t.readResource(reading, path)
		cancel()
		switch {
		case err == nil && (len(members) == 1 || t.isConfiguredSystem(r.jsonObject)):
			t.systemPath = path
			return t.checkSystemIdentity(r, nil)
		case err == nil:
			others = append(others, describeSystem(r.jsonObject))
		case len(members) == 1 || lifecycle.KindOf(err) == lifecycle.Unauthenticated:
			return resource{}, err
		default:
			others, unread = append(others, sanitizeLine(path)+" cannot be read"), cmp.Or(unread, err)
		}
	}
	if unread != nil && t.cfg.Systems[t.name] != "" {
		return resource{}, unread // that member may be the machine
	}
	return resource{}, t.errorf(lifecycle.Invalid,
		"the BMC at %s has %d systems: set Config.Systems of %s to the UUID or serial number of one: %s",
		t.addr, len(members), t.name, strings.Join(others, "; "))
}

// checkSystemIdentity refuses a machine that is not the one of Config.Systems.
func (t *session) checkSystemIdentity(r resource, err error) (resource, error) {
	if err != nil {
		return r, err
	}
	if t.cfg.Systems[t.name] != "" && !t.isConfiguredSystem(r.jsonObject) {
		t.systemPath = ""
		return r, t.errorf(lifecycle.Invalid,
			"the machine of the BMC at %s is not the one of Config.Systems, nothing was sent: it has %s",
			t.addr, describeSystem(r.jsonObject))
	}
	return r, nil
}

// isConfiguredSystem reports whether a System matches Config.Systems.
func (t *session) isConfiguredSystem(o jsonObject) bool {
	want := t.cfg.Systems[t.name]
	for _, name := range []string{"UUID", "SerialNumber", "Id"} {
		if want != "" && strings.EqualFold(want, o.getString(name)) {
			return true
		}
	}
	return false
}

func describeSystem(o jsonObject) string {
	return fmt.Sprintf("Id %q, UUID %q, serial number %q", sanitizeLine(o.getString("Id")),
		sanitizeLine(o.getString("UUID")), sanitizeLine(o.getString("SerialNumber")))
}

// readResource reads one resource with its ETag.
func (t *session) readResource(ctx context.Context, path string) (resource, error) {
	o, a, err := t.getJSONObject(ctx, path)
	if err != nil {
		return resource{}, err
	}
	etag := a.header.Get("ETag")
	if etag == "" {
		etag = o.getString("@odata.etag")
	}
	return resource{path: path, etag: etag, jsonObject: o}, nil
}

// readLinkedResource reads the target of a link.
func (t *session) readLinkedResource(ctx context.Context, link string) (resource, error) {
	path, err := resolveLocalLink(link, t.addr)
	if err != nil {
		return resource{}, t.errorf(lifecycle.Invalid, "%w", err)
	}
	return t.readResource(ctx, path)
}

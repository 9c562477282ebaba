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

const maxSystems = 16 // limit for the search for the right one

// resource is one Redfish resource.
type resource struct {
	path string
	etag string
	object
}

// root reads the service root, which needs no authentication.
func (t *talk) root(ctx context.Context) error {
	o, a, err := t.get(ctx, request{method: http.MethodGet, path: rootPath, open: true}, t.send)
	switch {
	case a.status == http.StatusNotFound:
		return t.errorf(lifecycle.Invalid, "the BMC at %s does not speak Redfish, or it is disabled: enable it, or use package ipmi", t.addr)
	case err != nil:
		return err
	}
	t.sessions = sessionsPath
	if link := o.object("Links").object("Sessions").text("@odata.id"); link != "" {
		if t.sessions, err = local(link, t.addr); err != nil {
			return t.errorf(lifecycle.Invalid, "%w", err)
		}
	}
	link := o.object("Systems").text("@odata.id")
	if link == "" {
		return t.errorf(lifecycle.Invalid, "the BMC at %s has no Systems: check that the address is that of a machine's BMC, not of a chassis controller", t.addr)
	}
	systems, err := local(link, t.addr)
	if err != nil {
		return t.errorf(lifecycle.Invalid, "%w", err)
	}
	t.systems = systems
	return nil
}

// machine reads the ComputerSystem of the machine: see Config.Systems.
func (t *talk) machine(ctx context.Context) (resource, error) {
	if t.system != "" {
		r, err := t.resource(ctx, t.system)
		if lifecycle.KindOf(err) != lifecycle.NotFound {
			return t.checked(r, err)
		}
		t.system, t.settings = "", false // the path has changed, for example after a firmware upgrade
	}
	if err := t.root(ctx); err != nil {
		return resource{}, err
	}
	o, _, err := t.read(ctx, t.systems)
	if err != nil {
		return resource{}, err
	}
	members := o.objects("Members")
	if len(members) == 0 {
		return resource{}, t.errorf(lifecycle.Unavailable, "the BMC at %s lists no System: wait until it has started, or look at its event log", t.addr)
	}
	return t.selectSystem(ctx, members)
}

// selectSystem finds the machine among the members of Systems. Other members need not answer: a
// GPU baseboard is a System too, and is silent while the machine is off.
func (t *talk) selectSystem(ctx context.Context, members []object) (resource, error) {
	var others []string
	var unread error
	for i, m := range members[:min(len(members), maxSystems)] {
		path, err := local(m.text("@odata.id"), t.addr)
		if err != nil {
			return resource{}, t.errorf(lifecycle.Invalid, "%w", err)
		}
		limit := t.cfg.Timeout
		if end, ok := ctx.Deadline(); ok && i < len(members)-1 {
			limit = time.Until(end) / 2 // leaves time for the members after one that hangs
		}
		reading, cancel := context.WithTimeout(ctx, limit)
		r, err := t.resource(reading, path)
		cancel()
		switch {
		case err == nil && (len(members) == 1 || t.wanted(r.object)):
			t.system = path
			return t.checked(r, nil)
		case err == nil:
			others = append(others, describe(r.object))
		case len(members) == 1 || lifecycle.KindOf(err) == lifecycle.Unauthenticated:
			return resource{}, err
		default:
			others, unread = append(others, line(path)+" cannot be read"), cmp.Or(unread, err)
		}
	}
	if unread != nil && t.cfg.Systems[t.name] != "" {
		return resource{}, unread // that member may be the machine
	}
	return resource{}, t.errorf(lifecycle.Invalid, "the BMC at %s has %d systems: set Config.Systems of %s to the UUID or serial number of one: %s",
		t.addr, len(members), t.name, strings.Join(others, "; "))
}

// checked refuses a machine that is not the one of Config.Systems.
func (t *talk) checked(r resource, err error) (resource, error) {
	if err != nil {
		return r, err
	}
	if t.cfg.Systems[t.name] != "" && !t.wanted(r.object) {
		t.system = ""
		return r, t.errorf(lifecycle.Invalid, "the machine of the BMC at %s is not the one of Config.Systems, nothing was sent: it has %s",
			t.addr, describe(r.object))
	}
	return r, nil
}

// wanted reports whether a System matches Config.Systems.
func (t *talk) wanted(o object) bool {
	want := t.cfg.Systems[t.name]
	for _, name := range []string{"UUID", "SerialNumber", "Id"} {
		if want != "" && strings.EqualFold(want, o.text(name)) {
			return true
		}
	}
	return false
}

func describe(o object) string {
	return fmt.Sprintf("Id %q, UUID %q, serial number %q", line(o.text("Id")), line(o.text("UUID")), line(o.text("SerialNumber")))
}

// resource reads one resource with its ETag.
func (t *talk) resource(ctx context.Context, path string) (resource, error) {
	o, a, err := t.read(ctx, path)
	if err != nil {
		return resource{}, err
	}
	etag := a.header.Get("ETag")
	if etag == "" {
		etag = o.text("@odata.etag")
	}
	return resource{path: path, etag: etag, object: o}, nil
}

// linked reads the target of a link.
func (t *talk) linked(ctx context.Context, link string) (resource, error) {
	path, err := local(link, t.addr)
	if err != nil {
		return resource{}, t.errorf(lifecycle.Invalid, "%w", err)
	}
	return t.resource(ctx, path)
}

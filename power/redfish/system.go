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
func (s *session) discoverServicePaths(ctx context.Context) error {
	root, reply, err := s.getWithRetry(
		ctx,
		request{method: http.MethodGet, path: rootPath, anonymous: true},
		s.sendOnce,
	)
	switch {
	case reply.status == http.StatusNotFound:
		return s.errorf(lifecycle.Invalid,
			"the BMC at %s does not speak Redfish, or it is disabled: enable it, or use package ipmi", s.addr)
	case err != nil:
		return err
	}

	s.sessionsPath = sessionsPath
	if link := root.getObject("Links").getObject("Sessions").getString("@odata.id"); link != "" {
		s.sessionsPath, err = resolveLocalLink(link, s.addr)
		if err != nil {
			return s.errorf(lifecycle.Invalid, "%w", err)
		}
	}

	link := root.getObject("Systems").getString("@odata.id")
	if link == "" {
		return s.errorf(lifecycle.Invalid,
			"the BMC at %s has no Systems: check that the address is that of a machine's BMC, not of a "+
				"chassis controller", s.addr)
	}
	systems, err := resolveLocalLink(link, s.addr)
	if err != nil {
		return s.errorf(lifecycle.Invalid, "%w", err)
	}
	s.systemsPath = systems
	return nil
}

// readComputerSystem reads the ComputerSystem of the machine: see Config.Systems.
func (s *session) readComputerSystem(ctx context.Context) (resource, error) {
	if s.systemPath != "" {
		r, err := s.readResource(ctx, s.systemPath)
		if err == nil {
			return r, s.confirmSystemIdentity(r)
		}
		if lifecycle.KindOf(err) != lifecycle.NotFound {
			return resource{}, err
		}

		// The path has changed, for example after a firmware upgrade.
		s.systemPath = ""
		s.usesSettingsObject = false
	}

	if err := s.discoverServicePaths(ctx); err != nil {
		return resource{}, err
	}
	o, _, err := s.getJSONObject(ctx, s.systemsPath)
	if err != nil {
		return resource{}, err
	}

	members := o.getObjects("Members")
	if len(members) == 0 {
		return resource{}, s.errorf(lifecycle.Unavailable,
			"the BMC at %s lists no System: wait until it has started, or look at its event log", s.addr)
	}
	return s.selectSystem(ctx, members)
}

// selectSystem finds the machine among the members of Systems. Other members need not respond: a
// GPU baseboard is a System too, and does not respond while the machine is off.
func (s *session) selectSystem(ctx context.Context, members []jsonObject) (resource, error) {
	var others []string
	var readErr error
	for i, m := range members[:min(len(members), maxSystems)] {
		path, err := resolveLocalLink(m.getString("@odata.id"), s.addr)
		if err != nil {
			return resource{}, s.errorf(lifecycle.Invalid, "%w", err)
		}

		limit := s.cfg.Timeout
		if end, ok := ctx.Deadline(); ok && i < len(members)-1 {
			limit = time.Until(end) / 2 // leaves time for the members after one that hangs
		}
		readCtx, cancel := context.WithTimeout(ctx, limit)
		r, err := s.readResource(readCtx, path)
		cancel()

		isOnlySystem := len(members) == 1
		if err != nil {
			if isOnlySystem || lifecycle.KindOf(err) == lifecycle.Unauthenticated {
				return resource{}, err
			}
			others = append(others, sanitizeLine(path)+" cannot be read")
			readErr = cmp.Or(readErr, err)
			continue
		}
		if isOnlySystem || s.isConfiguredSystem(r.jsonObject) {
			s.systemPath = path
			return r, s.confirmSystemIdentity(r)
		}
		others = append(others, describeSystem(r.jsonObject))
	}

	if readErr != nil && s.cfg.Systems[s.name] != "" {
		return resource{}, readErr // that member may be the machine
	}
	return resource{}, s.errorf(lifecycle.Invalid,
		"the BMC at %s has %d systems: set Config.Systems of %s to the UUID or serial number of one: %s",
		s.addr, len(members), s.name, strings.Join(others, "; "))
}

// confirmSystemIdentity refuses a machine other than that of Config.Systems, and forgets its path.
func (s *session) confirmSystemIdentity(r resource) error {
	if s.cfg.Systems[s.name] != "" && !s.isConfiguredSystem(r.jsonObject) {
		s.systemPath = ""
		return s.errorf(lifecycle.Invalid,
			"the machine of the BMC at %s is not the one of Config.Systems, nothing was sent: it has %s",
			s.addr, describeSystem(r.jsonObject))
	}
	return nil
}

// isConfiguredSystem reports whether a System matches Config.Systems.
func (s *session) isConfiguredSystem(o jsonObject) bool {
	want := s.cfg.Systems[s.name]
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
func (s *session) readResource(ctx context.Context, path string) (resource, error) {
	o, reply, err := s.getJSONObject(ctx, path)
	if err != nil {
		return resource{}, err
	}
	etag := cmp.Or(reply.header.Get("ETag"), o.getString("@odata.etag"))
	return resource{path: path, etag: etag, jsonObject: o}, nil
}

// readLinkedResource reads the target of a link.
func (s *session) readLinkedResource(ctx context.Context, link string) (resource, error) {
	path, err := resolveLocalLink(link, s.addr)
	if err != nil {
		return resource{}, s.errorf(lifecycle.Invalid, "%w", err)
	}
	return s.readResource(ctx, path)
}

package membss

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
)

func (s *Store) findMatchingEntries(sel BootParams, stale bool) []BootParams {
	var found []BootParams
	for _, image := range s.listImages(kernelImage) {
		if image.path == sel.Kernel {
			found = append(found, BootParams{Kernel: image.path, Params: image.params})
		}
	}
	for _, image := range s.listImages(initrdImage) {
		if image.path == sel.Initrd {
			found = append(found, BootParams{Initrd: image.path, Params: image.params})
		}
	}

	var unmatched []string
	for _, host := range sel.Hosts {
		if r, ok := s.readRecord(host, stale); ok {
			found = append(found, r.toParams(host))
		} else {
			unmatched = append(unmatched, host)
		}
	}
	if len(unmatched)+len(sel.MACs)+len(sel.NIDs) == 0 {
		return found
	}

	// The remaining selectors are resolved through the hardware inventory.
	for _, host := range slices.Sorted(maps.Keys(s.hosts)) {
		if c, _ := s.hsm.componentByXName(host); isComponentSelected(unmatched, sel, c) {
			found = append(found, s.hosts[host].toParams(host))
		}
	}
	return found
}

// isComponentSelected reports whether c has one of the names, or a MAC address or NID of sel.
func isComponentSelected(names []string, sel BootParams, c Component) bool {
	if slices.ContainsFunc(names, func(n string) bool { return n == c.FQDN && n != "" }) {
		return true
	}
	for _, mac := range sel.MACs {
		if slices.ContainsFunc(c.MAC, func(m string) bool { return strings.EqualFold(m, mac) }) {
			return true
		}
	}
	return slices.ContainsFunc(sel.NIDs, func(nid int32) bool { return c.NID.String() == fmt.Sprint(nid) })
}

func notFoundError(sel BootParams) error {
	selectors := []struct {
		name  string
		isSet bool
	}{
		{"Hosts", len(sel.Hosts) > 0}, {"MACs", len(sel.MACs) > 0}, {"NIDs", len(sel.NIDs) > 0},
		{"kernel", sel.Kernel != ""}, {"initrd", sel.Initrd != ""},
	}
	var requested []string
	for _, selector := range selectors {
		if selector.isSet {
			requested = append(requested, selector.name)
		}
	}
	if len(requested) == 0 {
		return &Error{lifecycle.Invalid, "No specified data requested"}
	}

	last := len(requested) - 1
	list := requested[last]
	if last > 0 {
		list = strings.Join(requested[:last], ", ") + " or " + list
	}
	return &Error{lifecycle.NotFound, "Cannot find boot parameters for requested " + list}
}

// ResolveHosts returns the hosts of a PUT or POST: the hosts in p, else those of the MAC addresses,
// else those of the NIDs. For unknown MAC addresses and NIDs, the entry is stored under the MAC
// address or NID itself.
func (s *Store) ResolveHosts(p BootParams) []string {
	var hosts []string
	switch {
	case len(p.Hosts) > 0:
		hosts = p.Hosts
	case len(p.MACs) > 0:
		for _, mac := range p.MACs {
			c, _ := s.hsm.componentByMAC(mac)
			hosts = append(hosts, cmp.Or(c.ID, mac))
		}
	default:
		for _, nid := range p.NIDs {
			c, _ := s.hsm.componentByNID(int64(nid))
			hosts = append(hosts, cmp.Or(c.ID, fmt.Sprintf("nid%d", nid)))
		}
	}
	return hosts
}

// Entry returns the entry of a host in the form of package bss, or a NotFound [Error]. If stale is
// set, Entry returns the state before the last write.
func (s *Store) Entry(host string, stale bool) (bss.Entry, error) {
	r, ok := s.readRecord(host, stale)
	if !ok {
		return bss.Entry{}, &Error{lifecycle.NotFound, "Cannot find boot parameters for requested Hosts"}
	}
	return s.toEntry(host, r), nil
}

// All returns all entries: kernels, initrds, then hosts, each in the order of the service's keys.
func (s *Store) All() []BootParams {
	var all []BootParams
	for _, image := range s.listImages(kernelImage) {
		all = append(all, BootParams{Kernel: image.path, Params: image.params})
	}
	for _, image := range s.listImages(initrdImage) {
		all = append(all, BootParams{Initrd: image.path, Params: image.params})
	}
	for _, host := range slices.Sorted(maps.Keys(s.hosts)) {
		all = append(all, s.hosts[host].toParams(host))
	}
	return all
}

// Find returns the entries that sel names. An empty result is a NotFound [Error], or an Invalid one
// for an empty sel.
func (s *Store) Find(sel BootParams, stale bool) ([]BootParams, error) {
	found := s.findMatchingEntries(sel, stale)
	if found == nil {
		return nil, notFoundError(sel)
	}
	return found, nil
}

// LastFetch returns when the host last fetched the endpoint, in Unix seconds, or 0 if it never did.
func (s *Store) LastFetch(host, endpoint string) int64 { return s.fetches[fetchKey(host, endpoint)] }

// EndpointHistory returns the fetches of all nodes, of a name, or of a name and an endpoint. An
// endpoint without a name is an Internal [Error].
func (s *Store) EndpointHistory(name, endpoint string) ([]EndpointAccess, error) {
	lines := []EndpointAccess{}
	switch {
	case name == "" && endpoint != "":
		return lines, &Error{
			lifecycle.Internal, fmt.Sprintf("Failed to search for name: %s, endpoint: %s", name, endpoint),
		}
	case endpoint != "":
		at, ok := s.fetches[fetchKey(name, endpoint)]
		if ok || strings.EqualFold(endpoint, "bootscript") || strings.EqualFold(endpoint, "user-data") {
			lines = append(lines, EndpointAccess{name, endpoint, at})
		}
		return lines, nil
	}

	for _, key := range slices.Sorted(maps.Keys(s.fetches)) {
		host, fetched, _ := strings.Cut(key, "/")
		if name == "" || name == host {
			lines = append(lines, EndpointAccess{host, fetched, s.fetches[key]})
		}
	}
	return lines, nil
}

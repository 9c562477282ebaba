package membss

import (
	"cmp"
	"fmt"
	"maps"
)

// PrepareHostPatch is PATCH for one host. It reads the entry, and returns a function that stores
// the merged entry later. As in hms-bss, concurrent writes can overwrite each other's changes
// without an error.
func (s *Store) PrepareHostPatch(host string, p BootParams) (store func(), err error) {
	s.AddImages(p)
	old, err := s.findRecord(host)
	if err != nil {
		return nil, err
	}

	changed := old.applyPatch(p)
	return func() { s.writeIfChanged(host, old, changed) }, nil
}

// PhoneHomeParams returns the parameters that a node's phone-home call stores: the cloud-init data
// found under one of the names, with the node's message.
func (s *Store) PhoneHomeParams(message PhoneHome, names ...string) BootParams {
	p := BootParams{Hosts: names[:1], CloudInit: NodeView{s}.FirstBootData(names...).CloudInit}
	p.CloudInit.PhoneHome = message
	return p
}

// readForPatch returns the records that a PATCH would change. Unlike PUT, PATCH uses hosts, MAC
// addresses and NIDs together.
func (s *Store) readForPatch(p BootParams) (map[string]bootRecord, error) {
	records := map[string]bootRecord{}
	readFirst := func(names ...string) error {
		var err error
		for _, name := range names {
			var r bootRecord
			if r, err = s.findRecord(name); err == nil {
				records[name] = r
				return nil
			}
		}
		return err
	}

	for _, host := range p.Hosts {
		if err := readFirst(host); err != nil {
			return nil, err
		}
	}
	for _, mac := range p.MACs {
		if c, ok := s.hsm.componentByMAC(mac); ok {
			if err := readFirst(c.ID, mac); err != nil {
				return nil, err
			}
		}
	}
	for _, nid := range p.NIDs {
		if c, ok := s.hsm.componentByNID(int64(nid)); ok {
			if err := readFirst(c.ID, fmt.Sprintf("nid%d", nid)); err != nil {
				return nil, err
			}
		}
	}
	return records, nil
}

// applyPatch returns the record after a PATCH. Empty strings and empty cloud-init objects in the
// PATCH change nothing.
func (r bootRecord) applyPatch(p BootParams) bootRecord {
	r.params = cmp.Or(p.Params, r.params)
	r.kernel = cmp.Or(p.Kernel, r.kernel)
	r.initrd = cmp.Or(p.Initrd, r.initrd)

	ci := r.decodeCloudInit()
	ci.MetaData = mergeCloudData(ci.MetaData, p.CloudInit.MetaData)
	ci.UserData = mergeCloudData(ci.UserData, p.CloudInit.UserData)
	if p.CloudInit.PhoneHome != (PhoneHome{}) {
		ci.PhoneHome = p.CloudInit.PhoneHome
	}
	r.cloudInit = encodeCloudInit(ci)
	return r
}

// mergeCloudData merges like hms-bss: if nothing is stored, the result is the patch unchanged,
// including its nulls.
func mergeCloudData(stored, patch map[string]any) map[string]any {
	switch {
	case len(patch) == 0:
		return stored
	case len(stored) == 0:
		return patch
	}
	return mergePatch(stored, patch)
}

// mergePatch is RFC 7386 on objects.
func mergePatch(target, patch map[string]any) map[string]any {
	out := maps.Clone(target)
	if out == nil {
		out = map[string]any{}
	}
	for k, v := range patch {
		switch v := v.(type) {
		case nil:
			delete(out, k)
		case map[string]any:
			old, _ := out[k].(map[string]any)
			out[k] = mergePatch(old, v)
		default:
			out[k] = v
		}
	}
	return out
}

// PreparePatch reads the entries that p changes, and returns for each host a function that stores
// the merged entry. As in hms-bss, that function overwrites changes made in between. A host without
// an entry is a NotFound [Error].
func (s *Store) PreparePatch(p BootParams) (map[string]func(), error) {
	records, err := s.readForPatch(p)
	commits := map[string]func(){}
	for host, old := range records {
		commits[host] = func() {
			s.AddImages(p)
			s.writeIfChanged(host, old, old.applyPatch(p))
		}
	}
	return commits, err
}

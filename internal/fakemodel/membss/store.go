// Package membss simulates the data store of the boot script service (hms-bss) in memory: boot
// parameters, cloud-init data, the fetch history and the hardware inventory. Its types have the
// JSON form of the service's HTTP API.
//
// Package fakes keeps a [Store] in each cluster, and adds locking, injected faults and checks.
// Tests reach that store through fakes.Cluster.BSS and fakeaccess.BootStoreOf.
package membss

import (
	"encoding/json"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/internal/fakemodel/stableid"
)

// Store is the state of the boot script service: the content of the key-value store of hms-bss, and
// the hardware inventory. A Store is not safe for concurrent use.
type Store struct {
	now     func() time.Time
	hosts   map[string]bootRecord
	before  map[string]*bootRecord // the state before the last write, for stale reads; nil: no record
	images  map[string]bootImage   // by imageKey
	fetches map[string]int64       // by fetchKey, in Unix seconds
	tokens  int                    // referral tokens handed out
	hsm     inventory

	decoded  map[string]bss.CloudInit // cache of decoded records, by their text; callers get copies
	global   map[string]any           // Global meta-data, as cached for /meta-data
	globalAt int64                    // time of the cached data, in Unix seconds
}

// bootRecord is the stored record of one host. A bootRecord is never changed in place.
type bootRecord struct {
	params, kernel, initrd string
	cloudInit              string // the JSON of a CloudInit
	token                  string
}

// bootImage is a kernel or initrd from an earlier write, with the parameters for all hosts that
// boot it.
type bootImage struct{ path, params string }

const (
	kernelImage = "kernel"
	initrdImage = "initrd"
)

// New returns an empty store. now is the clock for the fetch history.
func New(now func() time.Time) *Store {
	return &Store{
		now:     now,
		hosts:   map[string]bootRecord{},
		before:  map[string]*bootRecord{},
		images:  map[string]bootImage{},
		fetches: map[string]int64{},
		decoded: map[string]bss.CloudInit{},
	}
}

// imageKey returns the key of hms-bss for an image, made of the FNV-1a hash of the path. Images are
// listed in the order of their keys.
func imageKey(kind, path string) string {
	h := fnv.New64a()
	_, _ = h.Write([]byte(path))
	return fmt.Sprintf("/%s/%x", kind, h.Sum64())
}

func fetchKey(xname, endpoint string) string { return xname + "/" + endpoint }

// AddNode adds the node to the hardware inventory, and writes the entry of a newly installed node.
func (s *Store) AddNode(n lifecycle.Node, params string, image bss.Image) {
	s.hsm.addNode(n)
	s.PutInitialEntry(n.XName, BootParams{
		Params: params,
		Kernel: image.KernelURL(), Initrd: image.InitrdURL(),
		CloudInit: CloudInit{
			MetaData: map[string]any{
				"local-hostname": n.Name, "shasta-role": "ncn-" + string(n.Role), "xname": n.XName,
			},
			UserData: map[string]any{"hostname": n.Name},
		},
	})
}

// PutInitialEntry stores an initial entry with a new token. Stale reads never see the state before
// it.
func (s *Store) PutInitialEntry(host string, p BootParams) {
	s.Put(host, p, s.NewReferralToken())
	delete(s.before, host)
}

// KernelCommandLine returns the host's kernel command line: the host's own parameters, followed by
// those of its kernel and initrd.
func (s *Store) KernelCommandLine(xname string) (string, bool) {
	d, ok := s.BootData(xname)
	return d.CommandLine(), ok
}

// RecordFetch records that the node fetched the endpoint. The service stores whole seconds. Fake
// machines can boot twice within a second, so a second fetch in the same second is recorded for the
// next one.
func (s *Store) RecordFetch(xname, endpoint string) {
	key := fetchKey(xname, endpoint)
	s.fetches[key] = max(s.now().Unix(), s.fetches[key]+1)
}

// findRecord returns the record of a host, or the error of hms-bss.
func (s *Store) findRecord(host string) (bootRecord, error) {
	r, ok := s.hosts[host]
	if !ok {
		return r, &Error{
			lifecycle.NotFound, fmt.Sprintf("Error looking up %s: Key /params/%s does not exist", host, host),
		}
	}
	return r, nil
}

// readRecord returns the record of a host, or the one before the last write if stale is set.
func (s *Store) readRecord(host string, stale bool) (bootRecord, bool) {
	if old, written := s.before[host]; stale && written {
		if old == nil {
			return bootRecord{}, false
		}
		return *old, true
	}
	r, ok := s.hosts[host]
	return r, ok
}

func (s *Store) saveForStaleReads(host string) {
	s.before[host] = nil
	if r, ok := s.hosts[host]; ok {
		s.before[host] = &r
	}
}

// Put replaces the whole entry of a host.
func (s *Store) Put(host string, p BootParams, token string) {
	s.AddImages(p)
	s.saveForStaleReads(host)
	s.hosts[host] = bootRecord{p.Params, p.Kernel, p.Initrd, encodeCloudInit(p.CloudInit), token}
}

// writeIfChanged stores the result of a merge, unless the record is unchanged, as in hms-bss.
func (s *Store) writeIfChanged(host string, old, changed bootRecord) {
	if old != changed {
		s.saveForStaleReads(host)
		s.hosts[host] = changed
	}
}

// AddImages adds the kernel and initrd of p to the list of images.
func (s *Store) AddImages(p BootParams) {
	for _, i := range []struct{ kind, path string }{{kernelImage, p.Kernel}, {initrdImage, p.Initrd}} {
		key := imageKey(i.kind, i.path)
		if _, ok := s.images[key]; !ok && i.path != "" {
			s.images[key] = bootImage{path: i.path}
		}
	}
}

// SetImageParams is a write without a host. The parameters are stored for the kernel, or else for
// the initrd.
func (s *Store) SetImageParams(p BootParams) {
	s.AddImages(p)
	switch {
	case p.Kernel != "":
		s.images[imageKey(kernelImage, p.Kernel)] = bootImage{p.Kernel, p.Params}
	case p.Initrd != "":
		s.images[imageKey(initrdImage, p.Initrd)] = bootImage{p.Initrd, p.Params}
	}
}

// listImages returns the images of a kind in the order of their keys, as etcd does.
func (s *Store) listImages(kind string) []bootImage {
	var list []bootImage
	for _, key := range slices.Sorted(maps.Keys(s.images)) {
		if i := s.images[key]; key == imageKey(kind, i.path) {
			list = append(list, i)
		}
	}
	return list
}

// NewReferralToken returns a new referral token. Tokens look random, but are the same in each run
// of a test.
func (s *Store) NewReferralToken() string {
	s.tokens++
	return stableid.UUID("bss-referral-token", s.tokens)
}

// BootData returns the boot data of a host.
func (s *Store) BootData(host string) (BootData, bool) {
	r, ok := s.hosts[host]
	if !ok {
		return BootData{}, false
	}
	return BootData{
		BootParams:   r.toParams(host),
		KernelParams: s.images[imageKey(kernelImage, r.kernel)].params,
		InitrdParams: s.images[imageKey(initrdImage, r.initrd)].params,
		Token:        r.token,
	}, true
}

func (r bootRecord) decodeCloudInit() CloudInit {
	var ci CloudInit
	_ = json.Unmarshal([]byte(r.cloudInit), &ci) // encodeCloudInit wrote it
	return ci
}

func encodeCloudInit(ci CloudInit) string {
	b, _ := json.Marshal(ci) // cannot fail: the data came from JSON
	return string(b)
}

// toParams returns the record in the form of GET.
func (r bootRecord) toParams(host string) BootParams {
	return BootParams{
		Hosts: []string{host}, Params: r.params, Kernel: r.kernel, Initrd: r.initrd, CloudInit: r.decodeCloudInit(),
	}
}

// toEntry returns the record in the form of package bss. Decoded records are cached, because
// programs that wait for a node read its entry often.
func (s *Store) toEntry(host string, r bootRecord) bss.Entry {
	ci, ok := s.decoded[r.cloudInit]
	if !ok {
		dec := json.NewDecoder(strings.NewReader(r.cloudInit))
		dec.UseNumber()
		_ = dec.Decode(&ci) // encodeCloudInit wrote it
		if len(s.decoded) >= 1000 {
			clear(s.decoded)
		}
		s.decoded[r.cloudInit] = ci
	}

	ci.MetaData, ci.UserData = deepCopyMap(ci.MetaData), deepCopyMap(ci.UserData)
	return bss.Entry{Hosts: []string{host}, Params: r.params, Kernel: r.kernel, Initrd: r.initrd, CloudInit: ci}
}

func deepCopyMap(m map[string]any) map[string]any {
	if m == nil {
		return nil
	}
	return deepCopyJSONValue(m).(map[string]any)
}

// deepCopyJSONValue returns a deep copy of a decoded JSON value.
func deepCopyJSONValue(v any) any {
	switch v := v.(type) {
	case map[string]any:
		out := make(map[string]any, len(v))
		for key, member := range v {
			out[key] = deepCopyJSONValue(member)
		}
		return out
	case []any:
		out := make([]any, len(v))
		for i, element := range v {
			out[i] = deepCopyJSONValue(element)
		}
		return out
	}
	return v
}

// LoadDump stores the entries of a dump. Entries of other hosts stay.
func (s *Store) LoadDump(dump []BootParams) {
	for _, p := range dump {
		if len(p.Hosts) == 0 {
			s.SetImageParams(p)
			continue
		}
		token := s.NewReferralToken()
		for _, host := range p.Hosts {
			s.Put(host, p, token)
			delete(s.before, host)
		}
	}
	s.dropUnusedImages(dump)
}

// dropUnusedImages removes the images that no host boots and the dump does not have.
func (s *Store) dropUnusedImages(dump []BootParams) {
	used := map[string]bool{}
	for _, p := range dump {
		used[imageKey(kernelImage, p.Kernel)], used[imageKey(initrdImage, p.Initrd)] = true, true
	}
	for _, r := range s.hosts {
		used[imageKey(kernelImage, r.kernel)], used[imageKey(initrdImage, r.initrd)] = true, true
	}

	for key := range s.images {
		if !used[key] {
			delete(s.images, key)
		}
	}
}

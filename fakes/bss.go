package fakes

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
)

// bssStore is the state of the boot script service: the content of the key-value store of hms-bss, and the hardware inventory.
// The cluster's lock guards a bssStore.
type bssStore struct {
	now     func() time.Time
	hosts   map[string]bootRecord
	before  map[string]*bootRecord // the state before the last write, for stale reads; nil: no record
	images  map[string]bootImage   // by imageKey
	fetches map[string]int64       // by fetchKey, in Unix seconds
	tokens  int                    // referral tokens handed out
	hsm     hardware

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

// bootImage is a kernel or initrd from an earlier write, with the parameters for all hosts that boot it.
type bootImage struct{ path, params string }

const (
	kernelImage = "kernel"
	initrdImage = "initrd"
)

func newBSSStore(now func() time.Time) *bssStore {
	return &bssStore{
		now:   now,
		hosts: map[string]bootRecord{}, before: map[string]*bootRecord{}, images: map[string]bootImage{}, fetches: map[string]int64{},
		decoded: map[string]bss.CloudInit{},
	}
}

// imageKey returns the key of hms-bss for an image, made of the FNV-1a hash of the path. Images are listed in the order of
// their keys.
func imageKey(kind, path string) string {
	h := fnv.New64a()
	_, _ = h.Write([]byte(path))
	return fmt.Sprintf("/%s/%x", kind, h.Sum64())
}

func fetchKey(xname, endpoint string) string { return xname + "/" + endpoint }

// install adds the node to the hardware inventory, and writes the entry of a newly installed node.
func (s *bssStore) install(n lifecycle.Node, params string, image bss.Image) {
	s.hsm.add(n)
	s.put(n.XName, BootParams{
		Params: params,
		Kernel: image.Kernel(), Initrd: image.Initrd(),
		CloudInit: CloudInit{
			MetaData: map[string]any{"local-hostname": n.Name, "shasta-role": "ncn-" + string(n.Role), "xname": n.XName},
			UserData: map[string]any{"hostname": n.Name},
		},
	}, s.token())
	delete(s.before, n.XName)
}

// params returns the host's kernel command line: the host's own parameters, followed by those of its kernel and initrd.
func (s *bssStore) params(xname string) (string, bool) {
	d, ok := s.data(xname)
	return d.CommandLine(), ok
}

// fetched records that the node fetched the endpoint. The service stores whole seconds. Fake machines can boot twice within a
// second, so a second fetch in the same second is recorded for the next one.
func (s *bssStore) fetched(xname, endpoint string) {
	key := fetchKey(xname, endpoint)
	s.fetches[key] = max(s.now().Unix(), s.fetches[key]+1)
}

// storeTime is the time between reading an entry and storing the changed one. Other writes can happen in between.
const storeTime = 2 * time.Millisecond

// merge is PATCH for one host. merge reads the entry, and returns a function that stores the merged entry later. As in hms-bss,
// concurrent writes can overwrite each other's changes without an error.
func (s *bssStore) merge(host string, p BootParams) (store func(), err error) {
	s.storeImages(p)
	old, err := s.find(host)
	if err != nil {
		return nil, err
	}
	changed := old.merge(p)
	return func() { s.write(host, old, changed) }, nil
}

// phoneHome returns the parameters that a node's phone-home call stores: the cloud-init data found under one of the names, with
// the node's message.
func (s *bssStore) phoneHome(said PhoneHome, names ...string) BootParams {
	p := BootParams{Hosts: names[:1], CloudInit: NodeView{s}.Lookup(names...).CloudInit}
	p.CloudInit.PhoneHome = said
	return p
}

// find returns the record of a host, or the error of hms-bss.
func (s *bssStore) find(host string) (bootRecord, error) {
	r, ok := s.hosts[host]
	if !ok {
		return r, &Refusal{lifecycle.NotFound, fmt.Sprintf("Error looking up %s: Key /params/%s does not exist", host, host)}
	}
	return r, nil
}

// read returns the record of a host, or the one before the last write if stale is set.
func (s *bssStore) read(host string, stale bool) (bootRecord, bool) {
	if old, written := s.before[host]; stale && written {
		if old == nil {
			return bootRecord{}, false
		}
		return *old, true
	}
	r, ok := s.hosts[host]
	return r, ok
}

func (s *bssStore) remember(host string) {
	s.before[host] = nil
	if r, ok := s.hosts[host]; ok {
		s.before[host] = &r
	}
}

// put replaces the whole entry of a host.
func (s *bssStore) put(host string, p BootParams, token string) {
	s.storeImages(p)
	s.remember(host)
	s.hosts[host] = bootRecord{p.Params, p.Kernel, p.Initrd, encodeCloudInit(p.CloudInit), token}
}

// write stores the result of a merge, unless the record is unchanged, as in hms-bss.
func (s *bssStore) write(host string, old, changed bootRecord) {
	if old != changed {
		s.remember(host)
		s.hosts[host] = changed
	}
}

func (s *bssStore) storeImages(p BootParams) {
	for _, i := range []struct{ kind, path string }{{kernelImage, p.Kernel}, {initrdImage, p.Initrd}} {
		key := imageKey(i.kind, i.path)
		if _, ok := s.images[key]; !ok && i.path != "" {
			s.images[key] = bootImage{path: i.path}
		}
	}
}

// setImageParams is a write without a host. The parameters are stored for the kernel, or else for the initrd.
func (s *bssStore) setImageParams(p BootParams) {
	s.storeImages(p)
	switch {
	case p.Kernel != "":
		s.images[imageKey(kernelImage, p.Kernel)] = bootImage{p.Kernel, p.Params}
	case p.Initrd != "":
		s.images[imageKey(initrdImage, p.Initrd)] = bootImage{p.Initrd, p.Params}
	}
}

// listImages returns the images of a kind in the order of their keys, as etcd does.
func (s *bssStore) listImages(kind string) []bootImage {
	var list []bootImage
	for _, key := range slices.Sorted(maps.Keys(s.images)) {
		if i := s.images[key]; key == imageKey(kind, i.path) {
			list = append(list, i)
		}
	}
	return list
}

// token returns a new referral token. Tokens look random, but are the same in each run of a test.
func (s *bssStore) token() string {
	s.tokens++
	return uuidOf("bss-referral-token", s.tokens)
}

// data returns the boot data of a host.
func (s *bssStore) data(host string) (BootData, bool) {
	r, ok := s.hosts[host]
	if !ok {
		return BootData{}, false
	}
	return BootData{
		BootParams:   r.print(host),
		KernelParams: s.images[imageKey(kernelImage, r.kernel)].params,
		InitrdParams: s.images[imageKey(initrdImage, r.initrd)].params,
		Token:        r.token,
	}, true
}

func (r bootRecord) decode() CloudInit {
	var ci CloudInit
	_ = json.Unmarshal([]byte(r.cloudInit), &ci) // encodeCloudInit wrote it
	return ci
}

func encodeCloudInit(ci CloudInit) string {
	b, _ := json.Marshal(ci) // cannot fail: the data came from JSON
	return string(b)
}

// print returns the record in the form of GET.
func (r bootRecord) print(host string) BootParams {
	return BootParams{Hosts: []string{host}, Params: r.params, Kernel: r.kernel, Initrd: r.initrd, CloudInit: r.decode()}
}

// merge returns the record after a PATCH. Empty strings and empty cloud-init objects in the PATCH change nothing.
func (r bootRecord) merge(p BootParams) bootRecord {
	r.params, r.kernel, r.initrd = cmp.Or(p.Params, r.params), cmp.Or(p.Kernel, r.kernel), cmp.Or(p.Initrd, r.initrd)
	ci := r.decode()
	ci.MetaData = mergeCloudData(ci.MetaData, p.CloudInit.MetaData)
	ci.UserData = mergeCloudData(ci.UserData, p.CloudInit.UserData)
	if p.CloudInit.PhoneHome != (PhoneHome{}) {
		ci.PhoneHome = p.CloudInit.PhoneHome
	}
	r.cloudInit = encodeCloudInit(ci)
	return r
}

// mergeCloudData merges like hms-bss: if nothing is stored, the result is the patch unchanged, including its nulls.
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

// BSS returns a client of the boot script service. As in the real service, concurrent writes can overwrite each other. Each
// call returns a new client. Like [bss.Client], the client is a [bss.Locker] for callers that share it.
func (c *Cluster) BSS() bss.API { return &bssFace{c: c} }

type bssFace struct {
	bss.HostLocks
	c *Cluster
}

func (f *bssFace) Get(ctx context.Context, host string) (bss.Entry, error) {
	if err := bss.CheckHost(host); err != nil {
		return bss.Entry{}, lifecycle.Wrap(err, "bss.Get", "")
	}
	var entry bss.Entry
	err := f.c.do(ctx, Call{Op: BSSGet, Host: f.c.nameOf(host)}, func(call *Call) error {
		r, ok := f.c.bss.read(host, call.fault.stale)
		if !ok {
			return &Refusal{lifecycle.NotFound, "Cannot find boot parameters for requested Hosts"}
		}
		entry = f.c.bss.entry(host, r)
		return nil
	})
	return entry, lifecycle.Wrap(err, "bss.Get", host)
}

// entry returns the record in the form of [bss.Client]. Decoded records are cached, because programs that wait for a node read
// its entry often.
func (s *bssStore) entry(host string, r bootRecord) bss.Entry {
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
	ci.MetaData, ci.UserData = cloneMap(ci.MetaData), cloneMap(ci.UserData)
	return bss.Entry{Hosts: []string{host}, Params: r.params, Kernel: r.kernel, Initrd: r.initrd, CloudInit: ci}
}

func cloneMap(m map[string]any) map[string]any {
	if m == nil {
		return nil
	}
	return cloneValue(m).(map[string]any)
}

// cloneValue returns a deep copy of a decoded JSON value.
func cloneValue(v any) any {
	switch v := v.(type) {
	case map[string]any:
		out := make(map[string]any, len(v))
		for key, member := range v {
			out[key] = cloneValue(member)
		}
		return out
	case []any:
		out := make([]any, len(v))
		for i, element := range v {
			out[i] = cloneValue(element)
		}
		return out
	}
	return v
}

func (f *bssFace) Patch(ctx context.Context, p bss.Patch) error {
	if err := bss.CheckHost(p.Host); err != nil {
		return lifecycle.Wrap(err, "bss.Patch", "")
	}
	change := BootParams{Params: p.Params, Kernel: p.Kernel, Initrd: p.Initrd}
	if p.CloudInit != nil {
		if err := json.Unmarshal(p.CloudInit, &change.CloudInit); err != nil {
			return lifecycle.Errorf(lifecycle.Invalid, "bss.Patch", p.Host, "the cloud-init data are not JSON: %w", err)
		}
	}
	err := f.c.do(ctx, Call{Op: BSSPatch, Host: f.c.nameOf(p.Host), Writes: true, Detail: p.Params}, func(*Call) error {
		store, err := f.c.bss.merge(p.Host, change)
		if err == nil {
			f.c.schedule(storeTime, store)
		}
		return err
	})
	if err == nil { // answer only after the entry is stored
		err = fault{slow: storeTime}.delay(ctx, Call{Op: BSSPatch, Host: p.Host, Writes: true})
	}
	return lifecycle.Wrap(err, "bss.Patch", p.Host)
}

func (f *bssFace) Put(ctx context.Context, e bss.Entry) error {
	if len(e.Hosts) != 1 {
		return lifecycle.Errorf(lifecycle.Invalid, "bss.Put", "", "an entry is put for exactly one host; got %d", len(e.Hosts))
	}
	host := e.Hosts[0]
	if err := bss.CheckHost(host); err != nil {
		return lifecycle.Wrap(err, "bss.Put", "")
	}
	var p BootParams
	text, err := json.Marshal(e)
	if err == nil {
		err = json.Unmarshal(text, &p)
	}
	if err != nil {
		return lifecycle.Errorf(lifecycle.Invalid, "bss.Put", host, "the entry cannot be written as JSON: %w", err)
	}
	err = f.c.do(ctx, Call{Op: BSSPut, Host: f.c.nameOf(host), Writes: true, Detail: e.Params}, func(*Call) error {
		f.c.bss.put(host, p, f.c.bss.token())
		return nil
	})
	return lifecycle.Wrap(err, "bss.Put", host)
}

func (f *bssFace) LastFetch(ctx context.Context, host, endpoint string) (int64, error) {
	if err := bss.CheckHost(host); err != nil {
		return 0, lifecycle.Wrap(err, "bss.LastFetch", "")
	}
	if endpoint != bss.BootScript && endpoint != bss.UserData {
		return 0, lifecycle.Errorf(lifecycle.Invalid, "bss.LastFetch", host, "%q is not recorded: want %s or %s", endpoint, bss.BootScript, bss.UserData)
	}
	var epoch int64
	err := f.c.do(ctx, Call{Op: BSSHistory, Host: f.c.nameOf(host)}, func(*Call) error {
		epoch = f.c.bss.fetches[fetchKey(host, endpoint)]
		return nil
	})
	return epoch, lifecycle.Wrap(err, "bss.LastFetch", host)
}

// nameOf returns the name of the node with that xname, for faults and records. Unknown xnames are returned unchanged.
func (c *Cluster) nameOf(xname string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.byXName[xname]; m != nil {
		return m.node.Name
	}
	return xname
}

package fakes

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
	"github.com/ncnkit/lifecycle/internal/hostlock"
)

// BSS returns a client of the boot script service. As in the real service, concurrent writes can
// overwrite each other. Each call returns a new client. Like a client from [bss.New], each has its
// own locks.
func (c *Cluster) BSS() bss.API { return &bssClient{c: c} }

type bssClient struct {
	hostlock.Locks
	c *Cluster
}

func (c *bssClient) Get(ctx context.Context, host string) (bss.Entry, error) {
	if err := bss.CheckHostName(host); err != nil {
		return bss.Entry{}, lifecycle.Wrap(err, "")
	}
	var entry bss.Entry
	err := c.c.runCallUnderLock(ctx, Call{Op: BSSGet, Host: c.c.nodeNameOrXName(host)}, func(call *Call) (err error) {
		entry, err = c.c.bss.Entry(host, call.fault.stale)
		return err
	})
	return entry, lifecycle.Wrap(err, host)
}

func (c *bssClient) Patch(ctx context.Context, p bss.Patch) error {
	if err := bss.CheckHostName(p.Host); err != nil {
		return lifecycle.Wrap(err, "")
	}
	change := membss.BootParams{Params: p.Params, Kernel: p.Kernel, Initrd: p.Initrd}
	if p.CloudInit != nil {
		if err := json.Unmarshal(p.CloudInit, &change.CloudInit); err != nil {
			return lifecycle.Wrap(lifecycle.Invalid.Errorf("the cloud-init data are not JSON: %w", err), p.Host)
		}
	}
	err := c.c.runCallUnderLock(ctx, Call{
		Op: BSSPatch, Host: c.c.nodeNameOrXName(p.Host), Writes: true, Detail: p.Params,
	}, func(*Call) error {
		store, err := c.c.bss.PrepareHostPatch(p.Host, change)
		if err == nil {
			c.c.clock.ScheduleAfter(bssWriteDelay, store)
		}
		return err
	})
	if err == nil { // response only after the entry is stored
		err = fault{slow: bssWriteDelay}.waitForDelay(ctx, Call{Op: BSSPatch, Host: p.Host, Writes: true})
	}
	return lifecycle.Wrap(err, p.Host)
}

func (c *bssClient) Put(ctx context.Context, e bss.Entry) error {
	if len(e.Hosts) != 1 {
		return lifecycle.Invalid.Errorf("an entry is put for exactly one host; got %d", len(e.Hosts))
	}
	host := e.Hosts[0]
	if err := bss.CheckHostName(host); err != nil {
		return lifecycle.Wrap(err, "")
	}
	var p membss.BootParams
	text, err := json.Marshal(e)
	if err == nil {
		err = json.Unmarshal(text, &p)
	}
	if err != nil {
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("the entry cannot be written as JSON: %w", err), host)
	}
	err = c.c.runCallUnderLock(ctx, Call{Op: BSSPut, Host: c.c.nodeNameOrXName(host), Writes: true, Detail: e.Params},
		func(*Call) error {
			c.c.bss.Put(host, p, c.c.bss.NewReferralToken())
			return nil
		})
	return lifecycle.Wrap(err, host)
}

func (c *bssClient) LastFetchTime(ctx context.Context, host, endpoint string) (int64, error) {
	if err := bss.CheckHostName(host); err != nil {
		return 0, lifecycle.Wrap(err, "")
	}
	if endpoint != bss.BootScript && endpoint != bss.UserData {
		return 0, lifecycle.Wrap(lifecycle.Invalid.Errorf("%q is not recorded: want %s or %s",
			endpoint, bss.BootScript, bss.UserData), host)
	}
	var epoch int64
	err := c.c.runCallUnderLock(ctx, Call{Op: BSSHistory, Host: c.c.nodeNameOrXName(host)}, func(*Call) error {
		epoch = c.c.bss.LastFetch(host, endpoint)
		return nil
	})
	return epoch, lifecycle.Wrap(err, host)
}

// nodeNameOrXName returns the name of the node with that xname, for faults and records. Unknown
// xnames are returned unchanged.
func (c *Cluster) nodeNameOrXName(xname string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.byXName[xname]; m != nil {
		return m.node.Name
	}
	return xname
}

// bssWriteDelay is the time between reading an entry and storing the changed one. Other writes can
// happen in between.
const bssWriteDelay = 2 * time.Millisecond

// seedGlobalBootData writes the global BSS data of an installation: the first master, and the
// masters' addresses.
func (c *Cluster) seedGlobalBootData(nodes []lifecycle.Node) {
	var records []any
	first := ""
	for i, n := range nodes {
		if n.Role == lifecycle.Master {
			records = append(records, map[string]any{
				"aliases": []any{n.Name + ".nmn", n.Name}, "ip": fmt.Sprintf("10.252.1.%d", 4+i),
			})
			if first == "" {
				first = n.Name
			}
		}
	}
	if len(nodes) == 0 {
		return
	}
	global := membss.BootParams{Params: "metal.no-wipe=1", CloudInit: membss.CloudInit{
		MetaData: map[string]any{"first-master-hostname": first, "host_records": records, "wipe-ceph-osds": "yes"},
	}}
	if c.Release() >= CSM17 {
		global.CloudInit.MetaData["k8s-primary-cni"] = "cilium"
	}
	c.bss.PutInitialEntry(bss.Global, global)
}

// BSSNode is a node's request to the boot script service's HTTP server: the node fetches its boot
// script or cloud-init data, or phones home.
const BSSNode Op = "bss.node"

// bootStore implements the operations of the boot script service's HTTP API, for HTTP servers
// (hms-bss, cmd/boot-script-service/boot_data.go). The cluster's faults apply to the methods, and
// the cluster records them as calls. A write is a separate call for each host. A bootStore is safe
// for concurrent use.
type bootStore struct{ c *Cluster }

// BootStore returns the store of the boot script service.
func (c clusterInternals) BootStore() bootStore { return bootStore{c.Cluster} }

// withStore calls f with the current state of the store.
func (s bootStore) withStore(f func(*membss.Store)) {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	s.c.clock.RunDueTimers()
	f(s.c.bss)
}

// firstHostName returns the first host's name, which faults and records use for a call with several
// hosts.
func (s bootStore) firstHostName(hosts []string) string {
	if len(hosts) == 0 {
		return ""
	}
	return s.c.nodeNameOrXName(hosts[0])
}

// All returns all entries: kernels, initrds, then hosts, each in the order of the service's keys. A
// real service with etcd has the same order. With an in-memory store, hms-bss returns a random
// order within each group.
func (s bootStore) All(ctx context.Context) ([]membss.BootParams, error) {
	var all []membss.BootParams
	err := s.c.runCallUnderLock(ctx, Call{Op: BSSGet}, func(*Call) error {
		all = s.c.bss.All()
		return nil
	})
	return all, err
}

// Find returns the entries for the hosts, MAC addresses, NIDs, kernel and initrd in sel. Unknown
// hosts, MAC addresses and NIDs are left out. If there is no result, the error is a NotFound
// [membss.Error], or an Invalid one for an empty sel.
func (s bootStore) Find(ctx context.Context, sel membss.BootParams) ([]membss.BootParams, error) {
	var found []membss.BootParams
	err := s.c.runCallUnderLock(ctx, Call{Op: BSSGet, Host: s.firstHostName(sel.Hosts)}, func(call *Call) (err error) {
		found, err = s.c.bss.Find(sel, call.fault.stale)
		return err
	})
	return found, err
}

// Put replaces the entries of hosts, one after the other, and returns their new referral token. If
// p has no host, MAC address or NID, the parameters are stored for its kernel, or else its initrd,
// and apply to all hosts that boot it. In that case, the token is empty. An empty p changes
// nothing.
func (s bootStore) Put(ctx context.Context, p membss.BootParams) (token string, err error) {
	var hosts []string
	s.withStore(func(b *membss.Store) {
		if hosts = b.ResolveHosts(p); len(hosts) > 0 {
			token = b.NewReferralToken()
		}
	})
	for _, host := range hosts {
		call := Call{Op: BSSPut, Host: s.c.nodeNameOrXName(host), Writes: true, Detail: p.Params}
		err := s.c.runCallUnderLock(ctx, call, func(*Call) error { s.c.bss.Put(host, p, token); return nil })
		if err != nil {
			return "", err
		}
	}
	if len(hosts) == 0 {
		err = s.c.runCallUnderLock(ctx, Call{Op: BSSPut, Writes: true, Detail: p.Params}, func(*Call) error {
			s.c.bss.SetImageParams(p)
			return nil
		})
	}
	return token, err
}

// Patch merges p into the entries of its hosts. Patch reads the entries, calls pause without
// holding a lock, and then stores the merged entries. As in hms-bss, concurrent writes can
// overwrite each other's changes without an error. pause may be nil.
//
// Unknown MAC addresses and NIDs are ignored. If no host is left and p has a kernel or initrd, the
// parameters are stored for that image. A host without an entry is a NotFound [membss.Error].
func (s bootStore) Patch(ctx context.Context, p membss.BootParams, pause func()) error {
	return s.patch(ctx, Call{Op: BSSPatch, Writes: true, Detail: p.Params}, p, pause)
}

func (s bootStore) patch(ctx context.Context, call Call, p membss.BootParams, pause func()) error {
	var commits map[string]func()
	var refused error
	s.withStore(func(b *membss.Store) { commits, refused = b.PreparePatch(p) })
	if refused != nil || len(commits) == 0 {
		call.Host = s.firstHostName(p.Hosts)
		return s.c.runCallUnderLock(ctx, call, func(*Call) error {
			s.c.bss.AddImages(p)
			if refused == nil {
				s.c.bss.SetImageParams(p)
			}
			return refused
		})
	}
	if pause != nil {
		pause()
	}
	for _, host := range slices.Sorted(maps.Keys(commits)) {
		call.Host = s.c.nodeNameOrXName(host)
		err := s.c.runCallUnderLock(ctx, call, func(*Call) error {
			commits[host]()
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// PhoneHome stores the phone-home message of the node at an IP address, together with the
// cloud-init data that the service found for the node, and returns both. Like [bootStore.Patch],
// PhoneHome can overwrite concurrent changes, and calls pause. An unknown address, and a node
// without its own entry, are NotFound [membss.Error]s.
func (s bootStore) PhoneHome(
	ctx context.Context, ip string, message membss.PhoneHome, pause func(),
) (membss.BootParams, error) {
	var p membss.BootParams
	s.withStore(func(b *membss.Store) {
		if xname, ok := b.NodeView().XNameByIP(ip); ok {
			c, _ := b.NodeView().ComponentByXName(xname)
			p = b.PhoneHomeParams(message, xname, c.Role, "Default")
		}
	})
	if p.Hosts == nil {
		return p, &membss.Error{Kind: lifecycle.NotFound, Detail: "XName not found for IP"}
	}
	err := s.patch(ctx, Call{Op: BSSNode}, p, pause)
	if no := (*membss.Error)(nil); errors.As(err, &no) {
		err = &membss.Error{Kind: no.Kind, Detail: "Not Found: " + no.Detail}
	}
	return p, err
}

// EndpointHistory returns the endpoint history, like GET /boot/v1/endpoint-history: of all nodes,
// of a name, or of a name and an endpoint. For a known endpoint that the node has never fetched,
// the result is an entry with the time 0. An endpoint without a name is an Internal [membss.Error].
func (s bootStore) EndpointHistory(ctx context.Context, name, endpoint string) ([]membss.EndpointAccess, error) {
	lines := []membss.EndpointAccess{}
	err := s.c.runCallUnderLock(ctx, Call{Op: BSSHistory, Host: s.c.nodeNameOrXName(name)}, func(*Call) (err error) {
		lines, err = s.c.bss.EndpointHistory(name, endpoint)
		return err
	})
	return lines, err
}

// WithNodeView calls f with a consistent view of the service, to respond to a node's request.
// Faults for [BSSNode] apply. name selects the node's faults, and may be empty.
func (s bootStore) WithNodeView(ctx context.Context, name string, f func(membss.NodeView) error) error {
	return s.c.runCallUnderLock(ctx, Call{Op: BSSNode, Host: s.c.nodeNameOrXName(name)}, func(*Call) error {
		return f(s.c.bss.NodeView())
	})
}

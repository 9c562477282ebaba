package fakes

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes/membss"
)

// BSS returns a client of the boot script service. As in the real service, concurrent writes can overwrite each other. Each
// call returns a new client. Like [bss.Client], the client is a [bss.Locker] for callers that share it.
func (c *Cluster) BSS() bss.API { return &bssClient{c: c} }

type bssClient struct {
	bss.HostLocks
	c *Cluster
}

func (f *bssClient) Get(ctx context.Context, host string) (bss.Entry, error) {
	if err := bss.CheckHost(host); err != nil {
		return bss.Entry{}, lifecycle.WrapOp(err, "bss.Get")
	}
	var entry bss.Entry
	err := f.c.runCall(ctx, Call{Op: BSSGet, Host: f.c.nodeNameOrXName(host)}, func(call *Call) (err error) {
		entry, err = f.c.bss.Entry(host, call.fault.stale)
		return err
	})
	return entry, lifecycle.Wrap(err, "bss.Get", host)
}

func (f *bssClient) Patch(ctx context.Context, p bss.Patch) error {
	if err := bss.CheckHost(p.Host); err != nil {
		return lifecycle.WrapOp(err, "bss.Patch")
	}
	change := membss.BootParams{Params: p.Params, Kernel: p.Kernel, Initrd: p.Initrd}
	if p.CloudInit != nil {
		if err := json.Unmarshal(p.CloudInit, &change.CloudInit); err != nil {
			return lifecycle.Errorf(lifecycle.Invalid, "bss.Patch", p.Host, "the cloud-init data are not JSON: %w", err)
		}
	}
	err := f.c.runCall(ctx, Call{Op: BSSPatch, Host: f.c.nodeNameOrXName(p.Host), Writes: true, Detail: p.Params}, func(*Call) error {
		store, err := f.c.bss.PrepareHostPatch(p.Host, change)
		if err == nil {
			f.c.clock.ScheduleAfter(bssWriteDelay, store)
		}
		return err
	})
	if err == nil { // answer only after the entry is stored
		err = fault{slow: bssWriteDelay}.waitForDelay(ctx, Call{Op: BSSPatch, Host: p.Host, Writes: true})
	}
	return lifecycle.Wrap(err, "bss.Patch", p.Host)
}

func (f *bssClient) Put(ctx context.Context, e bss.Entry) error {
	if len(e.Hosts) != 1 {
		return lifecycle.OpErrorf(lifecycle.Invalid, "bss.Put", "an entry is put for exactly one host; got %d", len(e.Hosts))
	}
	host := e.Hosts[0]
	if err := bss.CheckHost(host); err != nil {
		return lifecycle.WrapOp(err, "bss.Put")
	}
	var p membss.BootParams
	text, err := json.Marshal(e)
	if err == nil {
		err = json.Unmarshal(text, &p)
	}
	if err != nil {
		return lifecycle.Errorf(lifecycle.Invalid, "bss.Put", host, "the entry cannot be written as JSON: %w", err)
	}
	err = f.c.runCall(ctx, Call{Op: BSSPut, Host: f.c.nodeNameOrXName(host), Writes: true, Detail: e.Params}, func(*Call) error {
		f.c.bss.Put(host, p, f.c.bss.NewToken())
		return nil
	})
	return lifecycle.Wrap(err, "bss.Put", host)
}

func (f *bssClient) LastFetch(ctx context.Context, host, endpoint string) (int64, error) {
	if err := bss.CheckHost(host); err != nil {
		return 0, lifecycle.WrapOp(err, "bss.LastFetch")
	}
	if endpoint != bss.BootScript && endpoint != bss.UserData {
		return 0, lifecycle.Errorf(lifecycle.Invalid, "bss.LastFetch", host, "%q is not recorded: want %s or %s", endpoint, bss.BootScript, bss.UserData)
	}
	var epoch int64
	err := f.c.runCall(ctx, Call{Op: BSSHistory, Host: f.c.nodeNameOrXName(host)}, func(*Call) error {
		epoch = f.c.bss.LastFetch(host, endpoint)
		return nil
	})
	return epoch, lifecycle.Wrap(err, "bss.LastFetch", host)
}

// nodeNameOrXName returns the name of the node with that xname, for faults and records. Unknown xnames are returned unchanged.
func (c *Cluster) nodeNameOrXName(xname string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m := c.byXName[xname]; m != nil {
		return m.node.Name
	}
	return xname
}

// bssWriteDelay is the time between reading an entry and storing the changed one. Other writes can happen in between.
const bssWriteDelay = 2 * time.Millisecond

// seedGlobalBootData writes the global BSS data of an installation: the first master, and the masters' addresses.
func (c *Cluster) seedGlobalBootData(nodes []lifecycle.Node) {
	var records []any
	first := ""
	for i, n := range nodes {
		if n.Role == lifecycle.Master {
			records = append(records, map[string]any{"aliases": []any{n.Name + ".nmn", n.Name}, "ip": fmt.Sprintf("10.252.1.%d", 4+i)})
			if first == "" {
				first = n.Name
			}
		}
	}
	if len(nodes) == 0 {
		return
	}
	c.bss.Seed(bss.Global, membss.BootParams{Params: "metal.no-wipe=1", CloudInit: membss.CloudInit{
		MetaData: map[string]any{"first-master-hostname": first, "host_records": records, "wipe-ceph-osds": "no"},
	}})
}

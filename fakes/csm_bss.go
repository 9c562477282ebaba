package fakes

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
	"github.com/ncnkit/lifecycle/internal/hostlock"
)

// BSS returns a client of the boot script service. As in the real service, concurrent writes can
// overwrite each other. Each call returns a new client. Like a client from [bss.New], each has its
// own locks.
func (c *Cluster) BSS() bss.API { return &bssClient{cluster: c} }

type bssClient struct {
	hostlock.Locks
	cluster *Cluster
}

func (c *bssClient) Get(ctx context.Context, host string) (bss.Entry, error) {
	if err := bss.CheckHostName(host); err != nil {
		return bss.Entry{}, lifecycle.Wrap(err, "")
	}

	var entry bss.Entry
	call := Call{Op: BSSGet, Host: c.cluster.nodeNameOrXName(host)}
	err := c.cluster.runCallUnderLock(ctx, call, func(call *Call) (err error) {
		entry, err = c.cluster.bss.Entry(host, call.fault.stale)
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

	call := Call{Op: BSSPatch, Host: c.cluster.nodeNameOrXName(p.Host), Writes: true, Detail: p.Params}
	err := c.cluster.runCallUnderLock(ctx, call, func(*Call) error {
		store, err := c.cluster.bss.PrepareHostPatch(p.Host, change)
		if err == nil {
			c.cluster.clock.ScheduleAfter(bssWriteDelay, store)
		}
		return err
	})
	if err != nil {
		return lifecycle.Wrap(err, p.Host)
	}

	// The service responds only after the entry is stored.
	err = fault{slow: bssWriteDelay}.waitForDelay(ctx, Call{Op: BSSPatch, Host: p.Host, Writes: true})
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

	call := Call{Op: BSSPut, Host: c.cluster.nodeNameOrXName(host), Writes: true, Detail: e.Params}
	err = c.cluster.runCallUnderLock(ctx, call, func(*Call) error {
		c.cluster.bss.Put(host, p, c.cluster.bss.NewReferralToken())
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
	call := Call{Op: BSSHistory, Host: c.cluster.nodeNameOrXName(host)}
	err := c.cluster.runCallUnderLock(ctx, call, func(*Call) error {
		epoch = c.cluster.bss.LastFetch(host, endpoint)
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
	if len(nodes) == 0 {
		return
	}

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

	global := membss.BootParams{Params: "metal.no-wipe=1", CloudInit: membss.CloudInit{
		MetaData: map[string]any{"first-master-hostname": first, "host_records": records, "wipe-ceph-osds": "yes"},
	}}
	if c.Release() >= CSM17 {
		global.CloudInit.MetaData["k8s-primary-cni"] = "cilium"
	}
	c.bss.PutInitialEntry(bss.Global, global)
}

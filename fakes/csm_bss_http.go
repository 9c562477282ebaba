package fakes

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/membss"
)

// Further operations, which only the boot script service's HTTP server uses.
const (
	BSSDelete Op = "bss.delete"
	BSSNode   Op = "bss.node" // a node fetches its boot script or cloud-init data, or phones home
)

// BootStore implements the operations of the boot script service's HTTP API, for HTTP servers (hms-bss,
// cmd/boot-script-service/boot_data.go). The cluster's faults apply to the methods, and the cluster records them as calls. A
// write is a separate call for each host. A BootStore is safe for concurrent use.
type BootStore struct{ c *Cluster }

// BootStore returns the store of the boot script service.
func (c *Cluster) BootStore() BootStore { return BootStore{c} }

// withStore calls f with the current state of the store.
func (s BootStore) withStore(f func(*membss.Store)) {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	s.c.clock.RunDueTimers()
	f(s.c.bss)
}

// firstHostName returns the first host's name, which faults and records use for a call with several hosts.
func (s BootStore) firstHostName(hosts []string) string {
	if len(hosts) == 0 {
		return ""
	}
	return s.c.nodeNameOrXName(hosts[0])
}

// All returns all entries: kernels, initrds, then hosts, each in the order of the service's keys. A real service with etcd has
// the same order. With an in-memory store, hms-bss returns a random order within each group.
func (s BootStore) All(ctx context.Context) ([]membss.BootParams, error) {
	var all []membss.BootParams
	err := s.c.runCall(ctx, Call{Op: BSSGet}, func(*Call) error {
		all = s.c.bss.All()
		return nil
	})
	return all, err
}

// Find returns the entries for the hosts, MAC addresses, NIDs, kernel and initrd in sel. Unknown hosts, MAC addresses and NIDs
// are left out. If there is no result, the error is a NotFound [membss.Error], or an Invalid one for an empty sel.
func (s BootStore) Find(ctx context.Context, sel membss.BootParams) ([]membss.BootParams, error) {
	var found []membss.BootParams
	err := s.c.runCall(ctx, Call{Op: BSSGet, Host: s.firstHostName(sel.Hosts)}, func(call *Call) (err error) {
		found, err = s.c.bss.Find(sel, call.fault.stale)
		return err
	})
	return found, err
}

// Post creates entries and returns their referral token. An existing entry is a Conflict [membss.Error].
func (s BootStore) Post(ctx context.Context, p membss.BootParams) (token string, err error) {
	var there string
	s.withStore(func(b *membss.Store) { there = b.FindExisting(p) })
	if there != "" {
		return "", &membss.Error{Kind: lifecycle.Conflict, Detail: "Already exists: " + there}
	}
	return s.Put(ctx, p)
}

// Put replaces the entries of hosts, one after the other, and returns their new referral token. If p has no host, MAC address
// or NID, the parameters are stored for its kernel, or else its initrd, and apply to all hosts that boot it. In that case, the
// token is empty. An empty p changes nothing.
func (s BootStore) Put(ctx context.Context, p membss.BootParams) (token string, err error) {
	var hosts []string
	s.withStore(func(b *membss.Store) {
		if hosts = b.ResolveHosts(p); len(hosts) > 0 {
			token = b.NewToken()
		}
	})
	for _, host := range hosts {
		call := Call{Op: BSSPut, Host: s.c.nodeNameOrXName(host), Writes: true, Detail: p.Params}
		err := s.c.runCall(ctx, call, func(*Call) error { s.c.bss.Put(host, p, token); return nil })
		if err != nil {
			return "", err
		}
	}
	if len(hosts) == 0 {
		err = s.c.runCall(ctx, Call{Op: BSSPut, Writes: true, Detail: p.Params}, func(*Call) error { s.c.bss.SetImageParams(p); return nil })
	}
	return token, err
}

// Patch merges p into the entries of its hosts. Patch reads the entries, calls pause without holding a lock, and then stores
// the merged entries. As in hms-bss, concurrent writes can overwrite each other's changes without an error. pause may be nil.
//
// Unknown MAC addresses and NIDs are ignored. If no host is left and p has a kernel or initrd, the parameters are stored for
// that image. A host without an entry is a NotFound [membss.Error].
func (s BootStore) Patch(ctx context.Context, p membss.BootParams, pause func()) error {
	return s.patch(ctx, Call{Op: BSSPatch, Writes: true, Detail: p.Params}, p, pause)
}

func (s BootStore) patch(ctx context.Context, call Call, p membss.BootParams, pause func()) error {
	var commits map[string]func()
	var refused error
	s.withStore(func(b *membss.Store) { commits, refused = b.PreparePatch(p) })
	if refused != nil || len(commits) == 0 {
		call.Host = s.firstHostName(p.Hosts)
		return s.c.runCall(ctx, call, func(*Call) error {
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
		err := s.c.runCall(ctx, call, func(*Call) error {
			commits[host]()
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// PhoneHome stores the phone-home message of the node at an IP address, together with the cloud-init data that the service
// found for the node, and returns both. Like [BootStore.Patch], PhoneHome can overwrite concurrent changes, and calls pause. An
// unknown address, and a node without its own entry, are NotFound [membss.Error]s.
func (s BootStore) PhoneHome(ctx context.Context, ip string, message membss.PhoneHome, pause func()) (membss.BootParams, error) {
	var p membss.BootParams
	s.withStore(func(b *membss.Store) {
		if xname, ok := b.View().XName(ip); ok {
			c, _ := b.View().ByName(xname)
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

// Delete removes the entries of hosts, MAC addresses and NIDs, and the kernel and initrd from the list of images and from every
// entry. Delete continues after a host without an entry, and returns an Invalid [membss.Error] for the first such host.
func (s BootStore) Delete(ctx context.Context, p membss.BootParams) error {
	return s.c.runCall(ctx, Call{Op: BSSDelete, Host: s.firstHostName(p.Hosts), Writes: true}, func(*Call) error {
		return s.c.bss.Delete(p)
	})
}

// History returns the endpoint history, like GET /boot/v1/endpoint-history: of all nodes, of a name, or of a name and an
// endpoint. For a known endpoint that the node has never fetched, the result is an entry with the time 0. An endpoint without a
// name is an Internal [membss.Error].
func (s BootStore) History(ctx context.Context, name, endpoint string) ([]membss.EndpointAccess, error) {
	lines := []membss.EndpointAccess{}
	err := s.c.runCall(ctx, Call{Op: BSSHistory, Host: s.c.nodeNameOrXName(name)}, func(*Call) (err error) {
		lines, err = s.c.bss.History(name, endpoint)
		return err
	})
	return lines, err
}

// Node calls f with a consistent view of the service, to answer a node's request. Faults for [BSSNode] apply. name selects the
// node's faults, and may be empty.
func (s BootStore) Node(ctx context.Context, name string, f func(membss.NodeView) error) error {
	return s.c.runCall(ctx, Call{Op: BSSNode, Host: s.c.nodeNameOrXName(name)}, func(*Call) error { return f(s.c.bss.View()) })
}

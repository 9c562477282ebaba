package fakes

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
)

// BSSNode is a node's request to the boot script service's HTTP server: the node fetches its boot
// script or cloud-init data, or phones home.
const BSSNode Op = "bss.node"

// bootStore implements the operations of the boot script service's HTTP API, for HTTP servers
// (hms-bss, cmd/boot-script-service/boot_data.go). The cluster's faults apply to the methods, and
// the cluster records them as calls. A write is a separate call for each host. A bootStore is safe
// for concurrent use.
type bootStore struct{ cluster *Cluster }

// BootStore returns the store of the boot script service.
func (c clusterInternals) BootStore() bootStore { return bootStore{c.Cluster} }

// withStore calls f with the current state of the store.
func (s bootStore) withStore(f func(*membss.Store)) {
	s.cluster.mu.Lock()
	defer s.cluster.mu.Unlock()
	s.cluster.clock.RunDueTimers()
	f(s.cluster.bss)
}

// firstHostName returns the first host's name, which faults and records use for a call with several
// hosts.
func (s bootStore) firstHostName(hosts []string) string {
	if len(hosts) == 0 {
		return ""
	}
	return s.cluster.nodeNameOrXName(hosts[0])
}

// All returns all entries: kernels, initrds, then hosts, each in the order of the service's keys. A
// real service with etcd has the same order. With an in-memory store, hms-bss returns a random
// order within each group.
func (s bootStore) All(ctx context.Context) ([]membss.BootParams, error) {
	var all []membss.BootParams
	err := s.cluster.runCallUnderLock(ctx, Call{Op: BSSGet}, func(*Call) error {
		all = s.cluster.bss.All()
		return nil
	})
	return all, err
}

// Find returns the entries for the hosts, MAC addresses, NIDs, kernel and initrd in sel. Unknown
// hosts, MAC addresses and NIDs are left out. If there is no result, the error is a NotFound
// [membss.Error], or an Invalid one for an empty sel.
func (s bootStore) Find(ctx context.Context, sel membss.BootParams) ([]membss.BootParams, error) {
	var found []membss.BootParams
	call := Call{Op: BSSGet, Host: s.firstHostName(sel.Hosts)}
	err := s.cluster.runCallUnderLock(ctx, call, func(call *Call) (err error) {
		found, err = s.cluster.bss.Find(sel, call.fault.stale)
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
		call := Call{Op: BSSPut, Host: s.cluster.nodeNameOrXName(host), Writes: true, Detail: p.Params}
		err := s.cluster.runCallUnderLock(ctx, call, func(*Call) error {
			s.cluster.bss.Put(host, p, token)
			return nil
		})
		if err != nil {
			return "", err
		}
	}

	if len(hosts) == 0 {
		err = s.cluster.runCallUnderLock(ctx, Call{Op: BSSPut, Writes: true, Detail: p.Params}, func(*Call) error {
			s.cluster.bss.SetImageParams(p)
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
		return s.cluster.runCallUnderLock(ctx, call, func(*Call) error {
			s.cluster.bss.AddImages(p)
			if refused == nil {
				s.cluster.bss.SetImageParams(p)
			}
			return refused
		})
	}

	if pause != nil {
		pause()
	}
	for _, host := range slices.Sorted(maps.Keys(commits)) {
		call.Host = s.cluster.nodeNameOrXName(host)
		err := s.cluster.runCallUnderLock(ctx, call, func(*Call) error {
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
	var refusal *membss.Error
	if errors.As(err, &refusal) {
		err = &membss.Error{Kind: refusal.Kind, Detail: "Not Found: " + refusal.Detail}
	}
	return p, err
}

// EndpointHistory returns the endpoint history, like GET /boot/v1/endpoint-history: of all nodes,
// of a name, or of a name and an endpoint. For a known endpoint that the node has never fetched,
// the result is an entry with the time 0. An endpoint without a name is an Internal [membss.Error].
func (s bootStore) EndpointHistory(ctx context.Context, name, endpoint string) ([]membss.EndpointAccess, error) {
	lines := []membss.EndpointAccess{}
	call := Call{Op: BSSHistory, Host: s.cluster.nodeNameOrXName(name)}
	err := s.cluster.runCallUnderLock(ctx, call, func(*Call) (err error) {
		lines, err = s.cluster.bss.EndpointHistory(name, endpoint)
		return err
	})
	return lines, err
}

// WithNodeView calls f with a consistent view of the service, to respond to a node's request.
// Faults for [BSSNode] apply. name selects the node's faults, and may be empty.
func (s bootStore) WithNodeView(ctx context.Context, name string, f func(membss.NodeView) error) error {
	return s.cluster.runCallUnderLock(ctx, Call{Op: BSSNode, Host: s.cluster.nodeNameOrXName(name)}, func(*Call) error {
		return f(s.cluster.bss.NodeView())
	})
}

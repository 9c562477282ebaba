package fakes

import (
	"bytes"
	"context"
	"crypto/sha256"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
)

// EtcdCall is the operation of a call, for [Etcd.Hook].
type EtcdCall string

// The calls.
const (
	EtcdMembers  EtcdCall = "members"
	EtcdAdd      EtcdCall = "add"
	EtcdRemove   EtcdCall = "remove"
	EtcdSnapshot EtcdCall = "snapshot"
)

// Etcd is an etcd cluster in memory, with a process and a data directory on each node. Like etcd with its strict
// reconfiguration check, an Etcd refuses unsafe changes of membership. There are no keys, elections or learners. An Etcd is
// safe for concurrent use.
type Etcd struct {
	// Hook is called for each call. Hook can run effect or not, and returns the call's error. To simulate a lost answer, run
	// effect and return an Unknown error. Nil runs each effect. Set Hook before the first call.
	Hook func(ctx context.Context, call EtcdCall, effect func() error) error

	mu      sync.Mutex
	members []etcd.Member // Healthy and Why are set for each answer
	nodes   map[string]*etcdNode
	ids     uint64 // number of IDs so far
}

// etcdNode is a node on which etcd is installed.
type etcdNode struct {
	peer    string
	data    uint64 // ID in the data directory; 0 if it is empty
	running bool
	paused  bool
	since   time.Time // of the last start or resume
}

var _ etcd.Cluster = (*Etcd)(nil)

const (
	etcdTimeout = 5 * time.Second // client's timeout for a member that does not answer
	etcdSettled = 5 * time.Second // time until etcd counts a peer as connected (HealthInterval)
)

// NewEtcd returns a cluster with a running member for each node; only Name and Peer are used.
func NewEtcd(nodes ...etcd.Member) *Etcd {
	e := &Etcd{nodes: map[string]*etcdNode{}}
	for _, n := range nodes {
		id := e.newID()
		e.members = append(e.members, etcd.Member{ID: id, Name: n.Name, Peer: n.Peer})
		e.nodes[n.Name] = &etcdNode{peer: n.Peer, data: id, running: true}
	}
	return e
}

// newID returns an ID that does not fit into a JSON number, like most real IDs.
func (e *Etcd) newID() uint64 {
	e.ids++
	return e.ids*0x9e3779b97f4a7c15 | 1<<63 | 1
}

// Start starts etcd on a node, with the peer URLs of all nodes as its initial cluster and the state "existing". Errors:
// Precondition if a real process would end at once; Conflict if the member would return without its data under its old ID,
// which real etcd does not detect.
func (e *Etcd) Start(node string) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	n, err := e.node(node)
	if err != nil || n.running {
		return err
	}
	i := slices.IndexFunc(e.members, func(m etcd.Member) bool { return m.Peer == n.peer })
	refuse := func(kind lifecycle.Kind, format string, args ...any) error {
		return lifecycle.Errorf(kind, "fakes.Etcd.Start", node, format, args...)
	}
	switch {
	case n.data != 0 && !slices.ContainsFunc(e.members, func(m etcd.Member) bool { return m.ID == n.data }):
		return refuse(lifecycle.Precondition, "the member has been permanently removed from the cluster")
	case n.data == 0 && (i < 0 || len(e.members) != len(e.nodes)):
		return refuse(lifecycle.Precondition, "error validating peerURLs: member count is unequal")
	case n.data == 0 && e.members[i].Name != "":
		return refuse(lifecycle.Conflict, "the member %s starts without its data, and has forgotten its votes", e.members[i])
	}
	e.members[i].Name = node
	n.data, n.running, n.paused, n.since = e.members[i].ID, true, false, time.Now()
	return nil
}

// replace removes the member with the node's peer URL, if there is one, and adds a new one. Without a
// quorum of the other members, nothing changes.
func (e *Etcd) replace(node string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	n := e.nodes[node]
	if n == nil || n.data != 0 || e.connected() <= len(e.nodes)/2 {
		return
	}
	e.members = slices.DeleteFunc(slices.Clone(e.members), func(m etcd.Member) bool { return m.Peer == n.peer })
	e.members = append(e.members, etcd.Member{ID: e.newID(), Peer: n.peer})
}

// Stop ends the process on a node, like power-off.
func (e *Etcd) Stop(node string) error {
	return e.change(node, func(n *etcdNode) { n.running, n.paused = false, false })
}

// Erase ends the process on a node and empties its data directory.
func (e *Etcd) Erase(node string) error {
	return e.change(node, func(n *etcdNode) { n.running, n.paused, n.data = false, false, 0 })
}

// Pause stops the process on a node without ending it (SIGSTOP): connections stay open, and nothing answers.
func (e *Etcd) Pause(node string) error { return e.change(node, func(n *etcdNode) { n.paused = true }) }

// Resume lets a paused process go on.
func (e *Etcd) Resume(node string) error {
	return e.change(node, func(n *etcdNode) { n.paused, n.since = false, time.Now() })
}

func (e *Etcd) change(node string, f func(*etcdNode)) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	n, err := e.node(node)
	if err == nil {
		f(n)
	}
	return err
}

func (e *Etcd) node(name string) (*etcdNode, error) {
	if n := e.nodes[name]; n != nil {
		return n, nil
	}
	return nil, lifecycle.Errorf(lifecycle.NotFound, "fakes.Etcd", name, "there is no such node; there are %v", slices.Sorted(maps.Keys(e.nodes)))
}

// Members implements [etcd.Cluster].
func (e *Etcd) Members(ctx context.Context) (members []etcd.Member, err error) {
	err = e.call(ctx, EtcdMembers, func() error {
		members = slices.Clone(e.members)
		for i, m := range members {
			members[i].Healthy, members[i].Why = e.health(m)
		}
		return nil
	})
	return members, err
}

// Add implements [etcd.Cluster].
func (e *Etcd) Add(ctx context.Context, peer string) (added etcd.Member, err error) {
	if !strings.HasPrefix(peer, "http://") && !strings.HasPrefix(peer, "https://") {
		return added, lifecycle.Errorf(lifecycle.Invalid, "fakes.Etcd.Add", "", "%q is not a peer URL", peer)
	}
	err = e.call(ctx, EtcdAdd, func() error {
		started, voters := e.started(0), len(e.members)+1
		if (started < voters/2+1 && voters != 2) || voters > 2 && e.connected() < voters/2+1 {
			return lifecycle.Errorf(lifecycle.Precondition, "fakes.Etcd.Add", "", "etcdserver: unhealthy cluster")
		}
		for _, m := range e.members {
			if m.Peer == peer {
				return lifecycle.Errorf(lifecycle.Conflict, "fakes.Etcd.Add", "", "etcdserver: Peer URLs already exists")
			}
		}
		added = etcd.Member{ID: e.newID(), Peer: peer}
		e.members = append(e.members, added)
		return nil
	})
	return added, err
}

// Remove implements [etcd.Cluster]. The process of the removed member ends.
func (e *Etcd) Remove(ctx context.Context, id uint64) error {
	return e.call(ctx, EtcdRemove, func() error {
		i := slices.IndexFunc(e.members, func(m etcd.Member) bool { return m.ID == id })
		if i < 0 {
			return lifecycle.Errorf(lifecycle.NotFound, "fakes.Etcd.Remove", "", "etcdserver: member not found")
		}
		n, quorum := e.nodes[e.members[i].Name], (len(e.members)-1)/2+1
		if e.started(id) < quorum || n != nil && n.answers() && e.connected()-1 < quorum {
			return lifecycle.Errorf(lifecycle.Precondition, "fakes.Etcd.Remove", "", "etcdserver: unhealthy cluster")
		}
		if n != nil {
			n.running = false
		}
		e.members = slices.Delete(slices.Clone(e.members), i, i+1)
		return nil
	})
}

// Snapshot implements [etcd.Cluster]. The keys are one page of zeros.
func (e *Etcd) Snapshot(ctx context.Context, w io.Writer) error {
	return e.call(ctx, EtcdSnapshot, func() error {
		page := make([]byte, 4096)
		sum := sha256.Sum256(page)
		_, err := io.Copy(w, bytes.NewReader(append(page, sum[:]...)))
		return err
	})
}

// call runs an effect with the lock held, or returns Unavailable without a quorum. Like a real client, call first waits for
// paused members.
func (e *Etcd) call(ctx context.Context, call EtcdCall, effect func() error) error {
	hook := e.Hook
	if hook == nil {
		hook = func(_ context.Context, _ EtcdCall, effect func() error) error { return effect() }
	}
	return hook(ctx, call, func() error {
		if err := e.wait(ctx); err != nil {
			return lifecycle.Wrap(err, "fakes.Etcd", "")
		}
		e.mu.Lock()
		defer e.mu.Unlock()
		if down := e.down(); len(e.members)-len(down) < len(e.members)/2+1 {
			return lifecycle.Errorf(lifecycle.Unavailable, "fakes.Etcd", "", "etcd has no quorum; no answer from %s", strings.Join(down, ", "))
		}
		return effect()
	})
}

// wait simulates a client's timeout if there are paused members.
func (e *Etcd) wait(ctx context.Context) error {
	e.mu.Lock()
	paused := slices.ContainsFunc(slices.Collect(maps.Values(e.nodes)), func(n *etcdNode) bool { return n.running && n.paused })
	e.mu.Unlock()
	if !paused {
		return ctx.Err()
	}
	t := time.NewTimer(etcdTimeout)
	defer t.Stop()
	select {
	case <-t.C:
		return ctx.Err()
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (n *etcdNode) answers() bool { return n.running && !n.paused }

func (e *Etcd) health(m etcd.Member) (ok bool, why string) {
	switch n := e.nodes[m.Name]; {
	case m.Name == "":
		return false, "it has not started"
	case !n.running:
		return false, "connection refused"
	case n.paused:
		return false, "no answer in " + etcdTimeout.String()
	}
	return true, ""
}

// list returns the members with their health, without a request.
func (e *Etcd) list() []etcd.Member {
	e.mu.Lock()
	defer e.mu.Unlock()
	members := slices.Clone(e.members)
	for i, m := range members {
		members[i].Healthy, members[i].Why = e.health(m)
	}
	return members
}

func (e *Etcd) running(node string) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.nodes[node] != nil && e.nodes[node].running
}

// down returns the members that do not answer.
func (e *Etcd) down() []string {
	var down []string
	for _, m := range e.members {
		if ok, _ := e.health(m); !ok {
			down = append(down, m.String())
		}
	}
	return down
}

// started returns the number of members that have ever started, except the member but.
func (e *Etcd) started(but uint64) int {
	n := 0
	for _, m := range e.members {
		if m.ID != but && m.Name != "" {
			n++
		}
	}
	return n
}

// connected returns the number of healthy members that have been connected for long enough, and at least 1 if any is healthy.
func (e *Etcd) connected() int {
	n, up := 0, false
	for _, m := range e.members {
		if ok, _ := e.health(m); !ok {
			continue
		}
		up = true
		if time.Since(e.nodes[m.Name].since) > etcdSettled {
			n++
		}
	}
	if n == 0 && up {
		return 1
	}
	return n
}

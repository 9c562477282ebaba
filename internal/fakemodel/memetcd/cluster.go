// Package memetcd simulates the membership, health and snapshots of an etcd cluster in memory. The
// tests of package etcd use it on its own. Package fakes runs such a cluster on its masters.
package memetcd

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
	"github.com/ncnkit/lifecycle/internal/clock"
)

// Call is the operation of a call, for [Cluster.Hook].
type Call string

// The calls that a hook can see.
const (
	CallMembers  Call = "members"
	CallAdd      Call = "add"
	CallRemove   Call = "remove"
	CallSnapshot Call = "snapshot"
)

// Cluster is an etcd cluster in memory, with a process and a data directory on each node. Like etcd
// with its strict reconfiguration check, a Cluster refuses unsafe changes of membership. There are
// no keys, elections or learners. A Cluster is safe for concurrent use.
type Cluster struct {
	// Hook is called for each call. Hook can run effect or not, and returns the call's error. To
	// simulate a lost response, run effect and return an Unknown error. Nil runs each effect. Set
	// Hook before the first call.
	Hook func(ctx context.Context, call Call, effect func() error) error

	mu      sync.Mutex
	members []etcd.Member // Healthy and Reason are set for each response
	nodes   map[string]*nodeState
	ids     uint64 // number of IDs so far
}

// nodeState is a node on which etcd is installed.
type nodeState struct {
	peer    string
	data    uint64 // ID in the data directory; 0 if it is empty
	running bool
	paused  bool
	since   time.Time // time of the last start or resume
}

var _ etcd.Cluster = (*Cluster)(nil)

const (
	clientTimeout  = 5 * time.Second // client's timeout for a member that is unreachable
	healthInterval = 5 * time.Second // time until etcd counts a peer as connected (HealthInterval)
)

// New returns a cluster with a running member for each node; only Name and Peer are used.
func New(nodes ...etcd.Member) *Cluster {
	c := &Cluster{nodes: map[string]*nodeState{}}
	for _, n := range nodes {
		id := c.newMemberID()
		c.members = append(c.members, etcd.Member{ID: id, Name: n.Name, Peer: n.Peer})
		c.nodes[n.Name] = &nodeState{peer: n.Peer, data: id, running: true}
	}
	return c
}

// newMemberID returns an ID that does not fit into a JSON number, like most real IDs.
func (c *Cluster) newMemberID() uint64 {
	c.ids++
	return c.ids*0x9e3779b97f4a7c15 | 1<<63 | 1
}

// Start starts etcd on a node, with the peer URLs of all nodes as its initial cluster and the state
// "existing". Errors: Precondition if a real process would end at once; Conflict if the member
// would return without its data under its old ID, which real etcd does not detect.
func (c *Cluster) Start(node string) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	n, err := c.findNode(node)
	if err != nil {
		return err
	}
	if n.running {
		return nil
	}

	i := slices.IndexFunc(c.members, func(m etcd.Member) bool { return m.Peer == n.peer })
	matchesInitialCluster := i >= 0 && len(c.members) == len(c.nodes)
	refuse := func(kind lifecycle.Kind, format string, args ...any) error {
		return lifecycle.Wrap(kind.Errorf(format, args...), node)
	}
	switch {
	case n.data != 0 && !slices.ContainsFunc(c.members, func(m etcd.Member) bool { return m.ID == n.data }):
		return refuse(lifecycle.Precondition, "the member has been permanently removed from the cluster")
	case n.data == 0 && !matchesInitialCluster:
		return refuse(lifecycle.Precondition, "error validating peerURLs: member count is unequal")
	case n.data == 0 && c.members[i].Name != "":
		return refuse(lifecycle.Conflict, "the member %s starts without its data, and has forgotten its votes",
			c.members[i])
	}

	c.members[i].Name = node
	*n = nodeState{peer: n.peer, data: c.members[i].ID, running: true, since: time.Now()}
	return nil
}

// ReplaceMember removes the member with the node's peer URL, if there is one, and adds a new one.
// Without a quorum of the other members, nothing changes.
func (c *Cluster) ReplaceMember(node string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	n := c.nodes[node]
	if n == nil || n.data != 0 || c.countConnectedMembers() <= len(c.nodes)/2 {
		return
	}
	c.members = slices.DeleteFunc(slices.Clone(c.members), func(m etcd.Member) bool { return m.Peer == n.peer })
	c.members = append(c.members, etcd.Member{ID: c.newMemberID(), Peer: n.peer})
}

// Stop ends the process on a node, like power-off.
func (c *Cluster) Stop(node string) error {
	return c.changeNode(node, func(n *nodeState) { n.running, n.paused = false, false })
}

// Erase ends the process on a node and empties its data directory.
func (c *Cluster) Erase(node string) error {
	return c.changeNode(node, func(n *nodeState) {
		n.running, n.paused = false, false
		n.data = 0
	})
}

// Pause stops the process on a node without ending it (SIGSTOP): connections stay open, and nothing
// responds.
func (c *Cluster) Pause(node string) error {
	return c.changeNode(node, func(n *nodeState) { n.paused = true })
}

// Resume lets a paused process continue.
func (c *Cluster) Resume(node string) error {
	return c.changeNode(node, func(n *nodeState) { n.paused, n.since = false, time.Now() })
}

func (c *Cluster) changeNode(node string, f func(*nodeState)) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	n, err := c.findNode(node)
	if err != nil {
		return err
	}
	f(n)
	return nil
}

func (c *Cluster) findNode(name string) (*nodeState, error) {
	if n := c.nodes[name]; n != nil {
		return n, nil
	}
	return nil, lifecycle.Wrap(lifecycle.NotFound.Errorf("there is no such node; there are %v",
		slices.Sorted(maps.Keys(c.nodes))), name)
}

// Members implements [etcd.Cluster].
func (c *Cluster) Members(ctx context.Context) (members []etcd.Member, err error) {
	err = c.runIfQuorum(ctx, CallMembers, func() error {
		members = slices.Clone(c.members)
		for i, m := range members {
			members[i].Healthy, members[i].Reason = c.memberHealth(m)
		}
		return nil
	})
	return members, err
}

// Add implements [etcd.Cluster].
func (c *Cluster) Add(ctx context.Context, peer string) (added etcd.Member, err error) {
	if !strings.HasPrefix(peer, "http://") && !strings.HasPrefix(peer, "https://") {
		return added, lifecycle.Invalid.Errorf("%q is not a peer URL", peer)
	}

	err = c.runIfQuorum(ctx, CallAdd, func() error {
		voters := len(c.members) + 1
		tooFewStarted := voters != 2 && c.countStartedMembers(0) < quorumOf(voters) // a lone member may add a second
		tooFewConnected := voters > 2 && c.countConnectedMembers() < quorumOf(voters)
		if tooFewStarted || tooFewConnected {
			return lifecycle.Precondition.Errorf("etcdserver: unhealthy cluster")
		}
		for _, m := range c.members {
			if m.Peer == peer {
				return lifecycle.Conflict.Errorf("etcdserver: Peer URLs already exists")
			}
		}

		added = etcd.Member{ID: c.newMemberID(), Peer: peer}
		c.members = append(c.members, added)
		return nil
	})
	return added, err
}

// Remove implements [etcd.Cluster]. The process of the removed member ends.
func (c *Cluster) Remove(ctx context.Context, id uint64) error {
	return c.runIfQuorum(ctx, CallRemove, func() error {
		i := slices.IndexFunc(c.members, func(m etcd.Member) bool { return m.ID == id })
		if i < 0 {
			return lifecycle.NotFound.Errorf("etcdserver: member not found")
		}

		n := c.nodes[c.members[i].Name]
		quorum := quorumOf(len(c.members) - 1)
		tooFewStarted := c.countStartedMembers(id) < quorum
		tooFewConnected := n != nil && n.isResponding() && c.countConnectedMembers()-1 < quorum
		if tooFewStarted || tooFewConnected {
			return lifecycle.Precondition.Errorf("etcdserver: unhealthy cluster")
		}

		if n != nil {
			n.running = false
		}
		c.members = slices.Delete(slices.Clone(c.members), i, i+1)
		return nil
	})
}

// Snapshot implements [etcd.Cluster]. The keys are one page of zeros.
func (c *Cluster) Snapshot(ctx context.Context, w io.Writer) error {
	return c.runIfQuorum(ctx, CallSnapshot, func() error {
		page := make([]byte, 4096)
		sum := sha256.Sum256(page)
		_, err := io.Copy(w, bytes.NewReader(append(page, sum[:]...)))
		return err
	})
}

func quorumOf(voters int) int { return voters/2 + 1 }

// runIfQuorum runs an effect with the lock held, or returns Unavailable without a quorum. Like a
// real client, runIfQuorum first waits for paused members.
func (c *Cluster) runIfQuorum(ctx context.Context, call Call, effect func() error) error {
	hook := c.Hook
	if hook == nil {
		hook = func(_ context.Context, _ Call, effect func() error) error { return effect() }
	}

	return hook(ctx, call, func() error {
		if err := c.simulatePausedMemberTimeout(ctx); err != nil {
			return lifecycle.Wrap(err, "")
		}

		c.mu.Lock()
		defer c.mu.Unlock()
		if down := c.listDownMembers(); len(c.members)-len(down) < quorumOf(len(c.members)) {
			return lifecycle.Unavailable.Errorf("etcd has no quorum; no response from %s", strings.Join(down, ", "))
		}
		return effect()
	})
}

// simulatePausedMemberTimeout simulates a client's timeout if there are paused members.
func (c *Cluster) simulatePausedMemberTimeout(ctx context.Context) error {
	c.mu.Lock()
	paused := slices.ContainsFunc(slices.Collect(maps.Values(c.nodes)), func(n *nodeState) bool {
		return n.running && n.paused
	})
	c.mu.Unlock()
	if !paused {
		return ctx.Err()
	}
	return clock.Sleep(ctx, clientTimeout)
}

func (n *nodeState) isResponding() bool { return n.running && !n.paused }

func (c *Cluster) memberHealth(m etcd.Member) (ok bool, why string) {
	switch n := c.nodes[m.Name]; {
	case m.Name == "":
		return false, "it has not started"
	case !n.running:
		return false, "connection refused"
	case n.paused:
		return false, "no response in " + clientTimeout.String()
	}
	return true, ""
}

// PeekMembers returns the members with their health, without a request.
func (c *Cluster) PeekMembers() []etcd.Member {
	c.mu.Lock()
	defer c.mu.Unlock()
	members := slices.Clone(c.members)
	for i, m := range members {
		members[i].Healthy, members[i].Reason = c.memberHealth(m)
	}
	return members
}

// IsMemberRunning reports whether the etcd process of a node is running.
func (c *Cluster) IsMemberRunning(node string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodes[node] != nil && c.nodes[node].running
}

// listDownMembers returns the members that do not respond.
func (c *Cluster) listDownMembers() []string {
	var down []string
	for _, m := range c.members {
		if ok, _ := c.memberHealth(m); !ok {
			down = append(down, m.String())
		}
	}
	return down
}

// countStartedMembers returns the number of members that have ever started, without the member
// except.
func (c *Cluster) countStartedMembers(except uint64) int {
	n := 0
	for _, m := range c.members {
		if m.ID != except && m.Name != "" {
			n++
		}
	}
	return n
}

// countConnectedMembers returns the number of healthy members that have been connected for long
// enough, and at least 1 if any is healthy.
func (c *Cluster) countConnectedMembers() int {
	n, up := 0, false
	for _, m := range c.members {
		if ok, _ := c.memberHealth(m); !ok {
			continue
		}
		up = true
		if time.Since(c.nodes[m.Name].since) > healthInterval {
			n++
		}
	}

	if n == 0 && up {
		return 1
	}
	return n
}

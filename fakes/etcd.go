package fakes

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/internal/fakemodel/memetcd"
)

// Calls to the masters' etcd cluster.
const (
	EtcdRead   Op = "etcd.read" // lists the members, or takes a snapshot
	EtcdChange Op = "etcd.change"
)

// Etcd returns the etcd cluster of the masters. A member runs while its node is up, and loses its
// data with the node's disk. After an installation, a master must first join etcd as a new member.
// Before [CSM16], an administrator or a program has to add that member. Only then does the master
// join Kubernetes.
func (c *Cluster) Etcd() etcd.Cluster { return etcdClient{c} }

type etcdClient struct{ cluster *Cluster }

// Members implements [etcd.Cluster].
func (c etcdClient) Members(ctx context.Context) (members []etcd.Member, err error) {
	err = c.cluster.runCallUnderLock(ctx, Call{Op: EtcdRead, Name: "members"}, func(*Call) error {
		members, err = c.cluster.etcd.Members(ctx)
		return err
	})
	return members, err
}

// Add implements [etcd.Cluster].
func (c etcdClient) Add(ctx context.Context, peer string) (m etcd.Member, err error) {
	host := c.cluster.nodeOfEtcdMember(func(m etcd.Member) bool { return m.Peer == peer })
	call := Call{Op: EtcdChange, Host: host, Name: "add", Detail: peer, Writes: true}
	err = c.cluster.runCallUnderLock(ctx, call, func(*Call) error {
		m, err = c.cluster.etcd.Add(ctx, peer)
		return err
	})
	return m, err
}

// Remove implements [etcd.Cluster].
func (c etcdClient) Remove(ctx context.Context, id uint64) error {
	host := c.cluster.nodeOfEtcdMember(func(m etcd.Member) bool { return m.ID == id })
	call := Call{Op: EtcdChange, Host: host, Name: "remove", Detail: fmt.Sprintf("%x", id), Writes: true}
	return c.cluster.runCallUnderLock(ctx, call, func(*Call) error {
		before := c.cluster.etcdMembersAfterPendingStops()
		if err := c.cluster.etcd.Remove(ctx, id); err != nil {
			return err
		}
		c.cluster.checkEtcdRemoval(ctx, before, id)
		return nil
	})
}

// Snapshot implements [etcd.Cluster].
func (c etcdClient) Snapshot(ctx context.Context, w io.Writer) error {
	return c.cluster.runCallUnderLock(ctx, Call{Op: EtcdRead, Name: "snapshot"}, func(*Call) error {
		return c.cluster.etcd.Snapshot(ctx, w)
	})
}

// initEtcd creates a cluster with a member for each master, at its address in BSS.
func (c *Cluster) initEtcd() {
	global, _ := c.bss.BootData(bss.Global)
	records, _ := global.CloudInit.MetaData["host_records"].([]any)

	var members []etcd.Member
	for _, m := range c.sortedMachines() {
		if m.node.Role != lifecycle.Master {
			continue
		}
		for _, r := range records {
			record, _ := r.(map[string]any)
			aliases, _ := record["aliases"].([]any)
			if slices.Contains(aliases, any(m.node.Name+".nmn")) {
				members = append(members, etcd.Member{
					Name: m.node.Name, Peer: fmt.Sprintf("https://%v:2380", record["ip"]),
				})
			}
		}
	}

	if c.etcd == nil || len(members) > 0 {
		c.etcd = memetcd.New(members...)
		c.initialEtcdMembers = members
	}
}

// nodeOfEtcdMember returns the node whose current or initial member matches.
func (c *Cluster) nodeOfEtcdMember(match func(etcd.Member) bool) string {
	c.mu.Lock()
	defer c.mu.Unlock()

	members := c.etcd.PeekMembers()
	if i := slices.IndexFunc(members, match); i >= 0 {
		match = func(m etcd.Member) bool { return m.Peer == members[i].Peer }
	}
	if i := slices.IndexFunc(c.initialEtcdMembers, match); i >= 0 {
		return c.initialEtcdMembers[i].Name
	}
	return ""
}

// startEtcd starts the master's etcd member, unless its service is disabled.
func (m *Machine) startEtcd() {
	if m.cluster.etcd != nil && m.node.Role == lifecycle.Master && !m.disabled[etcdUnit] {
		_ = m.cluster.etcd.Start(m.node.Name) // the list of members shows a failed start
	}
}

// retryEtcdJoin simulates cloud-init on a master, which tries to join etcd every 10 s, and calls
// then afterwards.
func (m *Machine) retryEtcdJoin(then func()) {
	if m.cluster.etcd == nil || m.node.Role != lifecycle.Master || m.cluster.etcd.IsMemberRunning(m.node.Name) {
		then()
		return
	}

	m.startEtcd()
	if m.cluster.etcd.IsMemberRunning(m.node.Name) {
		then()
		return
	}

	boot := m.boots
	m.cluster.clock.ScheduleAfter(m.cluster.clock.ScaleByPace(10*time.Second), func() {
		if boot == m.boots {
			m.retryEtcdJoin(then)
		}
	})
}

// replaceEtcdMember simulates the first boot of an erased master since CSM 1.5, which removes the
// member with its address, and adds itself.
func (m *Machine) replaceEtcdMember() {
	isArmedIMSImage := strings.Contains(m.image, "/boot-images/") && strings.Contains(m.cmdline, "metal.no-wipe=0")
	if m.cluster.Release() >= CSM16 && m.node.Role == lifecycle.Master && isArmedIMSImage {
		m.cluster.etcd.ReplaceMember(m.node.Name)
	}
}

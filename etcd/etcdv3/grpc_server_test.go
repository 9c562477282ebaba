package etcdv3_test

import (
	"bytes"
	"context"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/etcd/etcdv3"
	"github.com/ncnkit/lifecycle/internal/fakemodel/memetcd"
)

// grpcCluster serves a fake cluster by gRPC in memory, with an address for each node.
type grpcCluster struct {
	*memetcd.Cluster
	servers []*grpcMember

	leader          atomic.Uint64 // ID; 0 unless a test sets it
	leaderAtRemoval atomic.Uint64
}

// grpcMember is one node. Its faults are set before use.
type grpcMember struct {
	pb.UnimplementedKVServer
	pb.UnimplementedClusterServer
	pb.UnimplementedMaintenanceServer
	cluster    *grpcCluster
	name, addr string

	clusterID uint64                      // 0 unless the member belongs to a foreign cluster
	alarms    []string                    // as Status reports them
	read      func(context.Context)       // called before a linearizable read, and may block it
	handover  func(context.Context) error // a fault of MoveLeader
	snapshot  func(whole []byte) []byte   // changes the snapshot that is sent

	mu       sync.Mutex
	id       uint64
	grpc     *grpc.Server
	listener *bufconn.Listener
	paused   chan struct{}
}

func newGRPCCluster(t *testing.T) *grpcCluster {
	nodes := []etcd.Member{
		{Name: "ncn-m001", Peer: "http://10.252.1.4:2380"}, {Name: "ncn-m002", Peer: "http://10.252.1.5:2380"},
		{Name: "ncn-m003", Peer: "http://10.252.1.6:2380"},
	}

	cluster := &grpcCluster{Cluster: memetcd.New(nodes...)}
	for _, n := range nodes {
		s := &grpcMember{cluster: cluster, name: n.Name, addr: n.Name + ":2379"}
		cluster.servers = append(cluster.servers, s)
		s.startServing()
		t.Cleanup(s.stopServing)
	}
	return cluster
}

func (c *grpcCluster) clientURLs() []string {
	var urls []string
	for _, s := range c.servers {
		urls = append(urls, "http://"+s.addr)
	}
	return urls
}

// newClient returns a client with the default timeout.
func (c *grpcCluster) newClient(endpoints ...string) etcd.Cluster {
	return etcdv3.NewWithDialer(etcdv3.Config{Endpoints: endpoints}, c.dial)
}

func (c *grpcCluster) dial(ctx context.Context, addr string) (net.Conn, error) {
	s := c.memberByName(strings.TrimSuffix(addr, ":2379"))
	s.mu.Lock()
	listener := s.listener
	s.mu.Unlock()
	return listener.DialContext(ctx)
}

func (c *grpcCluster) memberByName(name string) *grpcMember {
	if i := slices.IndexFunc(c.servers, func(s *grpcMember) bool { return s.name == name }); i >= 0 {
		return c.servers[i]
	}
	return nil
}

func (c *grpcCluster) Start(name string) error {
	err := c.Cluster.Start(name)
	if err == nil {
		c.memberByName(name).startServing()
	}
	return err
}

func (c *grpcCluster) Stop(name string) error {
	c.memberByName(name).stopServing()
	return c.Cluster.Stop(name)
}

func (c *grpcCluster) Erase(name string) error {
	c.memberByName(name).stopServing()
	return c.Cluster.Erase(name)
}

func (c *grpcCluster) Pause(name string) error {
	s := c.memberByName(name)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.paused = make(chan struct{})
	return nil
}

func (c *grpcCluster) Resume(name string) error {
	s := c.memberByName(name)
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.paused)
	s.paused = nil
	return nil
}

func (gm *grpcMember) startServing() {
	l := bufconn.Listen(64 << 10)
	g := grpc.NewServer(grpc.UnaryInterceptor(gm.waitWhilePaused))
	pb.RegisterKVServer(g, gm)
	pb.RegisterClusterServer(g, gm)
	pb.RegisterMaintenanceServer(g, gm)

	gm.mu.Lock()
	gm.listener = l
	gm.grpc = g
	gm.id = 0
	gm.mu.Unlock()

	go func() { _ = g.Serve(l) }()
}

// waitWhilePaused is an interceptor that holds each request until the member is resumed.
func (gm *grpcMember) waitWhilePaused(
	ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler,
) (any, error) {
	gm.mu.Lock()
	paused := gm.paused
	gm.mu.Unlock()

	if paused != nil {
		select {
		case <-paused:
		case <-ctx.Done():
		}
	}
	return handle(ctx, req)
}

func (gm *grpcMember) stopServing() {
	gm.mu.Lock()
	defer gm.mu.Unlock()
	gm.grpc.Stop()
}

// responseHeader identifies the responding member, by its ID in the first response with a quorum.
func (gm *grpcMember) responseHeader(members []etcd.Member) *pb.ResponseHeader {
	gm.mu.Lock()
	defer gm.mu.Unlock()
	for _, m := range members {
		if m.Name == gm.name {
			gm.id = m.ID
		}
	}
	return &pb.ResponseHeader{ClusterId: gm.clusterID + 1, MemberId: gm.id}
}

func (gm *grpcMember) Status(ctx context.Context, _ *pb.StatusRequest) (*pb.StatusResponse, error) {
	members, _ := gm.cluster.Members(ctx)
	return &pb.StatusResponse{
		Header: gm.responseHeader(members),
		Errors: gm.alarms,
		Leader: gm.cluster.leader.Load(),
	}, nil
}

// MoveLeader works only on the leader (etcd, server/etcdserver/api/v3rpc/maintenance.go).
func (gm *grpcMember) MoveLeader(ctx context.Context, r *pb.MoveLeaderRequest) (*pb.MoveLeaderResponse, error) {
	if gm.handover != nil {
		return nil, gm.handover(ctx)
	}
	if !gm.cluster.leader.CompareAndSwap(gm.responseHeader(nil).MemberId, r.TargetID) {
		return nil, rpctypes.ErrGRPCNotLeader
	}
	return &pb.MoveLeaderResponse{}, nil
}

func (gm *grpcMember) Range(ctx context.Context, _ *pb.RangeRequest) (*pb.RangeResponse, error) {
	if gm.read != nil {
		gm.read(ctx)
	}

	members, err := gm.cluster.Members(ctx)
	if err == nil && !slices.ContainsFunc(members, func(m etcd.Member) bool { return m.Name == gm.name }) {
		return nil, rpctypes.ErrGRPCStopped // a removed member exits
	}
	return &pb.RangeResponse{Header: gm.responseHeader(members)}, toGRPCError(err)
}

func (gm *grpcMember) MemberList(ctx context.Context, _ *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	members, err := gm.cluster.Members(ctx)
	list := &pb.MemberListResponse{Header: gm.responseHeader(members)}
	for _, m := range members {
		member := &pb.Member{ID: m.ID, Name: m.Name, PeerURLs: []string{m.Peer}}
		if m.Name != "" {
			member.ClientURLs = []string{"http://" + gm.cluster.memberByName(m.Name).addr}
		}
		list.Members = append(list.Members, member)
	}
	return list, toGRPCError(err)
}

func (gm *grpcMember) MemberAdd(ctx context.Context, r *pb.MemberAddRequest) (*pb.MemberAddResponse, error) {
	m, err := gm.cluster.Add(ctx, r.PeerURLs[0])
	return &pb.MemberAddResponse{Member: &pb.Member{ID: m.ID, PeerURLs: r.PeerURLs}}, toGRPCError(err)
}

func (gm *grpcMember) MemberRemove(ctx context.Context, r *pb.MemberRemoveRequest) (*pb.MemberRemoveResponse, error) {
	gm.cluster.leaderAtRemoval.Store(gm.cluster.leader.Load())
	return &pb.MemberRemoveResponse{}, toGRPCError(gm.cluster.Remove(ctx, r.ID))
}

func (gm *grpcMember) Snapshot(_ *pb.SnapshotRequest, out pb.Maintenance_SnapshotServer) error {
	var b bytes.Buffer
	if err := gm.cluster.Cluster.Snapshot(out.Context(), &b); err != nil {
		return toGRPCError(err)
	}
	whole := b.Bytes()
	if gm.snapshot != nil {
		whole = gm.snapshot(whole)
	}

	for part := range slices.Chunk(whole, 1000) {
		if err := out.Send(&pb.SnapshotResponse{Blob: part}); err != nil {
			return err
		}
	}
	return nil
}

// toGRPCError returns the error with which etcd responds.
func toGRPCError(err error) error {
	switch lifecycle.KindOf(err) {
	case "":
		return nil
	case lifecycle.Conflict:
		return rpctypes.ErrGRPCPeerURLExist
	case lifecycle.NotFound:
		return rpctypes.ErrGRPCMemberNotFound
	case lifecycle.Precondition:
		return rpctypes.ErrGRPCUnhealthy
	case lifecycle.Timeout, lifecycle.Canceled:
		return status.FromContextError(err).Err()
	}
	return rpctypes.ErrGRPCNoLeader
}

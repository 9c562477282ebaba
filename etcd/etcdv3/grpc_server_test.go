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
	w          *grpcCluster
	name, addr string

	cluster  uint64                      // ID; 0 is that of all
	alarms   []string                    // as Status reports them
	read     func(context.Context)       // what a linearizable read waits for
	handover func(context.Context) error // a fault of MoveLeader
	snapshot func(whole []byte) []byte   // what is sent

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
	w := &grpcCluster{Cluster: memetcd.New(nodes...)}
	for _, n := range nodes {
		s := &grpcMember{w: w, name: n.Name, addr: n.Name + ":2379"}
		w.servers = append(w.servers, s)
		s.startServing()
		t.Cleanup(s.stopServing)
	}
	return w
}

func (w *grpcCluster) clientURLs() []string {
	var urls []string
	for _, s := range w.servers {
		urls = append(urls, "http://"+s.addr)
	}
	return urls
}

// newClient returns a client with the default timeout.
func (w *grpcCluster) newClient(endpoints ...string) etcd.Cluster {
	return etcdv3.NewWithDialer(etcdv3.Config{Endpoints: endpoints}, w.dial)
}

func (w *grpcCluster) dial(ctx context.Context, addr string) (net.Conn, error) {
	s := w.memberByName(strings.TrimSuffix(addr, ":2379"))
	s.mu.Lock()
	listener := s.listener
	s.mu.Unlock()
	return listener.DialContext(ctx)
}

func (w *grpcCluster) memberByName(name string) *grpcMember {
	if i := slices.IndexFunc(w.servers, func(s *grpcMember) bool { return s.name == name }); i >= 0 {
		return w.servers[i]
	}
	return nil
}

func (w *grpcCluster) Start(name string) error {
	err := w.Cluster.Start(name)
	if err == nil {
		w.memberByName(name).startServing()
	}
	return err
}

func (w *grpcCluster) Stop(name string) error {
	w.memberByName(name).stopServing()
	return w.Cluster.Stop(name)
}

func (w *grpcCluster) Erase(name string) error {
	w.memberByName(name).stopServing()
	return w.Cluster.Erase(name)
}

func (w *grpcCluster) Pause(name string) error {
	s := w.memberByName(name)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.paused = make(chan struct{})
	return nil
}

func (w *grpcCluster) Resume(name string) error {
	s := w.memberByName(name)
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.paused)
	s.paused = nil
	return nil
}

func (s *grpcMember) startServing() {
	l := bufconn.Listen(64 << 10)
	g := grpc.NewServer(grpc.UnaryInterceptor(
		func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
			s.mu.Lock()
			paused := s.paused
			s.mu.Unlock()
			if paused != nil {
				select {
				case <-paused:
				case <-ctx.Done():
				}
			}
			return handle(ctx, req)
		}))
	pb.RegisterKVServer(g, s)
	pb.RegisterClusterServer(g, s)
	pb.RegisterMaintenanceServer(g, s)
	s.mu.Lock()
	s.listener = l
	s.grpc = g
	s.id = 0
	s.mu.Unlock()
	go func() { _ = g.Serve(l) }()
}

func (s *grpcMember) stopServing() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.grpc.Stop()
}

// responseHeader identifies the responding member, by its ID in the first response with a quorum.
func (s *grpcMember) responseHeader(members []etcd.Member) *pb.ResponseHeader {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range members {
		if m.Name == s.name {
			s.id = m.ID
		}
	}
	return &pb.ResponseHeader{ClusterId: s.cluster + 1, MemberId: s.id}
}

func (s *grpcMember) Status(ctx context.Context, _ *pb.StatusRequest) (*pb.StatusResponse, error) {
	members, _ := s.w.Members(ctx)
	return &pb.StatusResponse{Header: s.responseHeader(members), Errors: s.alarms, Leader: s.w.leader.Load()}, nil
}

// MoveLeader works only on the leader (etcd, server/etcdserver/api/v3rpc/maintenance.go).
func (s *grpcMember) MoveLeader(ctx context.Context, r *pb.MoveLeaderRequest) (*pb.MoveLeaderResponse, error) {
	if s.handover != nil {
		return nil, s.handover(ctx)
	}
	if !s.w.leader.CompareAndSwap(s.responseHeader(nil).MemberId, r.TargetID) {
		return nil, rpctypes.ErrGRPCNotLeader
	}
	return &pb.MoveLeaderResponse{}, nil
}

func (s *grpcMember) Range(ctx context.Context, _ *pb.RangeRequest) (*pb.RangeResponse, error) {
	if s.read != nil {
		s.read(ctx)
	}
	members, err := s.w.Members(ctx)
	if err == nil && !slices.ContainsFunc(members, func(m etcd.Member) bool { return m.Name == s.name }) {
		return nil, rpctypes.ErrGRPCStopped // a removed member ends
	}
	return &pb.RangeResponse{Header: s.responseHeader(members)}, toGRPCError(err)
}

func (s *grpcMember) MemberList(ctx context.Context, _ *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	members, err := s.w.Members(ctx)
	list := &pb.MemberListResponse{Header: s.responseHeader(members)}
	for _, m := range members {
		member := &pb.Member{ID: m.ID, Name: m.Name, PeerURLs: []string{m.Peer}}
		if m.Name != "" {
			member.ClientURLs = []string{"http://" + s.w.memberByName(m.Name).addr}
		}
		list.Members = append(list.Members, member)
	}
	return list, toGRPCError(err)
}

func (s *grpcMember) MemberAdd(ctx context.Context, r *pb.MemberAddRequest) (*pb.MemberAddResponse, error) {
	m, err := s.w.Add(ctx, r.PeerURLs[0])
	return &pb.MemberAddResponse{Member: &pb.Member{ID: m.ID, PeerURLs: r.PeerURLs}}, toGRPCError(err)
}

func (s *grpcMember) MemberRemove(ctx context.Context, r *pb.MemberRemoveRequest) (*pb.MemberRemoveResponse, error) {
	s.w.leaderAtRemoval.Store(s.w.leader.Load())
	return &pb.MemberRemoveResponse{}, toGRPCError(s.w.Remove(ctx, r.ID))
}

func (s *grpcMember) Snapshot(_ *pb.SnapshotRequest, out pb.Maintenance_SnapshotServer) error {
	var b bytes.Buffer
	if err := s.w.Cluster.Snapshot(out.Context(), &b); err != nil {
		return toGRPCError(err)
	}
	whole := b.Bytes()
	if s.snapshot != nil {
		whole = s.snapshot(whole)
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

package etcdv3_test

import (
	"bytes"
	"context"
	"net"
	"slices"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/fakes/memetcd"
)

// wire serves a fake cluster by gRPC, with an address for each node.
type wire struct {
	*memetcd.Cluster
	t       *testing.T
	servers []*server
}

// server is one node. Its faults are set before use.
type server struct {
	pb.UnimplementedKVServer
	pb.UnimplementedClusterServer
	pb.UnimplementedMaintenanceServer
	w          *wire
	name, addr string

	cluster  uint64                    // ID; 0 is that of all
	alarms   []string                  // as Status reports them
	read     func(context.Context)     // what a linearizable read waits for
	snapshot func(whole []byte) []byte // what is sent

	mu     sync.Mutex
	id     uint64
	grpc   *grpc.Server
	paused chan struct{}
}

func newWire(t *testing.T) *wire {
	nodes := []etcd.Member{{Name: "ncn-m001", Peer: "http://10.252.1.4:2380"}, {Name: "ncn-m002", Peer: "http://10.252.1.5:2380"}, {Name: "ncn-m003", Peer: "http://10.252.1.6:2380"}}
	w := &wire{Cluster: memetcd.New(nodes...), t: t}
	for _, n := range nodes {
		s := &server{w: w, name: n.Name, addr: "127.0.0.1:0"}
		w.servers = append(w.servers, s)
		s.start()
		t.Cleanup(s.stop)
	}
	return w
}

func (w *wire) endpoints() []string {
	var urls []string
	for _, s := range w.servers {
		urls = append(urls, "http://"+s.addr)
	}
	return urls
}

func (w *wire) server(name string) *server {
	if i := slices.IndexFunc(w.servers, func(s *server) bool { return s.name == name }); i >= 0 {
		return w.servers[i]
	}
	return nil
}

func (w *wire) Start(name string) error {
	err := w.Cluster.Start(name)
	if err == nil {
		w.server(name).start()
	}
	return err
}

func (w *wire) Stop(name string) error {
	w.server(name).stop()
	return w.Cluster.Stop(name)
}

func (w *wire) Erase(name string) error {
	w.server(name).stop()
	return w.Cluster.Erase(name)
}

func (w *wire) Pause(name string) error {
	s := w.server(name)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.paused = make(chan struct{})
	return nil
}

func (w *wire) Resume(name string) error {
	s := w.server(name)
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.paused)
	s.paused = nil
	return nil
}

func (s *server) start() {
	l, err := net.Listen("tcp", s.addr)
	require.NoError(s.w.t, err)
	g := grpc.NewServer(grpc.UnaryInterceptor(func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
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
	s.addr, s.grpc, s.id = l.Addr().String(), g, 0
	s.mu.Unlock()
	go func() { _ = g.Serve(l) }()
}

func (s *server) stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.grpc.Stop()
}

// header tells who answers; the ID is that of the first answer with a quorum.
func (s *server) header(members []etcd.Member) *pb.ResponseHeader {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range members {
		if m.Name == s.name {
			s.id = m.ID
		}
	}
	return &pb.ResponseHeader{ClusterId: s.cluster + 1, MemberId: s.id}
}

func (s *server) Status(ctx context.Context, _ *pb.StatusRequest) (*pb.StatusResponse, error) {
	members, _ := s.w.Members(ctx)
	return &pb.StatusResponse{Header: s.header(members), Errors: s.alarms}, nil
}

func (s *server) Range(ctx context.Context, _ *pb.RangeRequest) (*pb.RangeResponse, error) {
	if s.read != nil {
		s.read(ctx)
	}
	members, err := s.w.Members(ctx)
	if err == nil && !slices.ContainsFunc(members, func(m etcd.Member) bool { return m.Name == s.name }) {
		return nil, rpctypes.ErrGRPCStopped // a removed member ends
	}
	return &pb.RangeResponse{Header: s.header(members)}, onWire(err)
}

func (s *server) MemberList(ctx context.Context, _ *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	members, err := s.w.Members(ctx)
	list := &pb.MemberListResponse{Header: s.header(members)}
	for _, m := range members {
		member := &pb.Member{ID: m.ID, Name: m.Name, PeerURLs: []string{m.Peer}}
		if m.Name != "" {
			member.ClientURLs = []string{"http://" + s.w.server(m.Name).addr}
		}
		list.Members = append(list.Members, member)
	}
	return list, onWire(err)
}

func (s *server) MemberAdd(ctx context.Context, r *pb.MemberAddRequest) (*pb.MemberAddResponse, error) {
	m, err := s.w.Add(ctx, r.PeerURLs[0])
	return &pb.MemberAddResponse{Member: &pb.Member{ID: m.ID, PeerURLs: r.PeerURLs}}, onWire(err)
}

func (s *server) MemberRemove(ctx context.Context, r *pb.MemberRemoveRequest) (*pb.MemberRemoveResponse, error) {
	return &pb.MemberRemoveResponse{}, onWire(s.w.Remove(ctx, r.ID))
}

func (s *server) Snapshot(_ *pb.SnapshotRequest, out pb.Maintenance_SnapshotServer) error {
	var b bytes.Buffer
	if err := s.w.Cluster.Snapshot(out.Context(), &b); err != nil {
		return onWire(err)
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

// onWire returns the error with which etcd answers.
func onWire(err error) error {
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

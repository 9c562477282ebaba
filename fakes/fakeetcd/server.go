// Package fakeetcd serves the masters' etcd cluster of a [fakes.Cluster] over gRPC, with an address
// for each master. The servers share their state with [fakes.Cluster.Etcd]. They support
// membership, health and snapshots, but no keys.
//
//	server, err := fakeetcd.Serve(cluster)
//	if err != nil {
//		return err
//	}
//	defer server.Close()
//	client := etcdv3.New(etcdv3.Config{Endpoints: server.Endpoints()})
//
// This package is unstable: its Go API may change in any minor release.
package fakeetcd

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/fakes"
)

// Server serves all etcd members of a fake cluster. The caller must call Close.
type Server struct {
	cluster etcd.Cluster
	nodes   []*memberServer
	work    sync.WaitGroup
}

// memberServer is the member of one master.
type memberServer struct {
	pb.UnimplementedKVServer
	pb.UnimplementedClusterServer
	pb.UnimplementedMaintenanceServer
	server    *Server
	name, url string
	grpc      *grpc.Server
}

// Serve listens on loopback, with a port for each master.
func Serve(cluster *fakes.Cluster) (*Server, error) { return startServers(cluster, "http://") }

// ServeTLS is [Serve] over TLS. The members of a real cluster require a client certificate.
func ServeTLS(cluster *fakes.Cluster, config *tls.Config) (*Server, error) {
	return startServers(cluster, "https://", grpc.Creds(credentials.NewTLS(config)))
}

func startServers(cluster *fakes.Cluster, scheme string, opts ...grpc.ServerOption) (*Server, error) {
	s := &Server{cluster: cluster.Etcd()}
	nodes, err := cluster.Nodes(context.Background())
	if err != nil {
		return nil, err
	}

	for _, n := range nodes {
		if n.Role != lifecycle.Master {
			continue
		}
		l, err := new(net.ListenConfig).Listen(context.Background(), "tcp", "127.0.0.1:0")
		if err != nil {
			return nil, errors.Join(lifecycle.Wrap(lifecycle.Unavailable.Errorf("%w", err), n.Name), s.Close())
		}

		served := &memberServer{server: s, name: n.Name, url: scheme + l.Addr().String(), grpc: grpc.NewServer(opts...)}
		pb.RegisterKVServer(served.grpc, served)
		pb.RegisterClusterServer(served.grpc, served)
		pb.RegisterMaintenanceServer(served.grpc, served)
		s.nodes = append(s.nodes, served)
		s.work.Go(func() { _ = served.grpc.Serve(l) })
	}
	return s, nil
}

// Endpoints returns the client URLs of the masters, sorted by the masters' names.
func (s *Server) Endpoints() []string {
	var urls []string
	for _, n := range s.nodes {
		urls = append(urls, n.url)
	}
	return urls
}

// Close closes all connections.
func (s *Server) Close() error {
	for _, n := range s.nodes {
		n.grpc.Stop()
	}
	s.work.Wait()
	return nil
}

// listMembersIfHealthy returns the members, or an error unless the node runs a healthy member.
func (s *memberServer) listMembersIfHealthy(ctx context.Context) ([]etcd.Member, *pb.ResponseHeader, error) {
	members, err := s.server.cluster.Members(ctx)
	if err != nil {
		return nil, nil, status.Error(codes.Unavailable, err.Error())
	}

	i := slices.IndexFunc(members, func(m etcd.Member) bool { return m.Name == s.name && m.Healthy })
	if i < 0 {
		return nil, nil, status.Error(codes.Unavailable, "connection refused")
	}
	return members, &pb.ResponseHeader{ClusterId: 1, MemberId: members[i].ID}, nil
}

// Status implements the service Maintenance.
func (s *memberServer) Status(ctx context.Context, _ *pb.StatusRequest) (*pb.StatusResponse, error) {
	_, header, err := s.listMembersIfHealthy(ctx)
	return &pb.StatusResponse{Header: header}, err
}

// Range implements the service KV. There are no keys.
func (s *memberServer) Range(ctx context.Context, _ *pb.RangeRequest) (*pb.RangeResponse, error) {
	_, header, err := s.listMembersIfHealthy(ctx)
	return &pb.RangeResponse{Header: header}, err
}

// MemberList implements the service Cluster.
func (s *memberServer) MemberList(ctx context.Context, _ *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	members, header, err := s.listMembersIfHealthy(ctx)
	list := &pb.MemberListResponse{Header: header}
	for _, m := range members {
		member := &pb.Member{ID: m.ID, Name: m.Name, PeerURLs: []string{m.Peer}}
		for _, other := range s.server.nodes {
			if other.name == m.Name {
				member.ClientURLs = []string{other.url}
			}
		}
		list.Members = append(list.Members, member)
	}
	return list, err
}

// MemberAdd implements the service Cluster.
func (s *memberServer) MemberAdd(ctx context.Context, r *pb.MemberAddRequest) (*pb.MemberAddResponse, error) {
	if len(r.PeerURLs) != 1 {
		return nil, rpctypes.ErrGRPCMemberBadURLs
	}
	m, err := s.server.cluster.Add(ctx, r.PeerURLs[0])
	return &pb.MemberAddResponse{Member: &pb.Member{ID: m.ID, PeerURLs: r.PeerURLs}}, toGRPCError(err)
}

// MemberRemove implements the service Cluster.
func (s *memberServer) MemberRemove(ctx context.Context, r *pb.MemberRemoveRequest) (*pb.MemberRemoveResponse, error) {
	return &pb.MemberRemoveResponse{}, toGRPCError(s.server.cluster.Remove(ctx, r.ID))
}

// Snapshot implements the service Maintenance.
func (s *memberServer) Snapshot(_ *pb.SnapshotRequest, out pb.Maintenance_SnapshotServer) error {
	var whole bytes.Buffer
	if err := s.server.cluster.Snapshot(out.Context(), &whole); err != nil {
		return toGRPCError(err)
	}
	return out.Send(&pb.SnapshotResponse{Blob: whole.Bytes()})
}

// toGRPCError returns etcd's error for err.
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

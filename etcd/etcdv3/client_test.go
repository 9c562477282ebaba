package etcdv3_test

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/etcd/etcdtest"
	"github.com/ncnkit/lifecycle/etcd/etcdv3"
)

const defaultTimeout = 5 * time.Second

func TestConformance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newGRPCCluster(t)
		etcdtest.Run(t, cluster.newClient(cluster.clientURLs()...), cluster)
	})
}

// One endpoint leads to the others by their client URLs.
func TestOneEndpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newGRPCCluster(t)

		members, err := cluster.newClient(cluster.clientURLs()[0]).Members(t.Context())

		require.NoError(t, err)
		require.Equal(t, 1, etcd.FaultTolerance(members), "%+v", members)
	})
}

func TestReachableUnhealthyMembers(t *testing.T) {
	tests := map[string]struct {
		fault func(*grpcMember)
		want  string
		takes time.Duration
	}{
		"alarm": {
			fault: func(s *grpcMember) { s.alarms = []string{"memberID:7 alarm:NOSPACE "} },
			want:  "memberID:7 alarm:NOSPACE",
		},
		"lags": {
			fault: func(s *grpcMember) { s.read = func(ctx context.Context) { <-ctx.Done() } },
			want:  "no response in 5s",
			takes: defaultTimeout,
		},
		"client URL of another member": {
			fault: func(s *grpcMember) { s.addr = s.cluster.servers[0].addr },
			want:  "none of its client URLs leads to this member",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newGRPCCluster(t)
				tt.fault(cluster.servers[2])
				client := cluster.newClient(cluster.clientURLs()...)
				began := time.Now()

				members, err := client.Members(t.Context())

				require.NoError(t, err)
				require.Equal(t, tt.takes, time.Since(began))
				require.True(t, members[1].Healthy)
				require.False(t, members[2].Healthy)
				require.Contains(t, members[2].Reason, tt.want)
				require.ErrorContains(t, etcd.CheckCanLeave(members, members[0]), "ncn-m003")
			})
		})
	}
}

func TestEndpointOfAnotherCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newGRPCCluster(t)
		cluster.servers[2].clusterID = 7

		_, err := cluster.newClient(cluster.clientURLs()...).Members(t.Context())

		require.ErrorIs(t, err, lifecycle.Conflict)
		require.ErrorContains(t, err, cluster.clientURLs()[2])
	})
}

func TestSnapshotThatIsDamaged(t *testing.T) {
	tests := map[string]func([]byte) []byte{
		"cut off": func(b []byte) []byte { return b[:len(b)-32] },
		"changed": func(b []byte) []byte { b[100]++; return b },
		"empty":   func([]byte) []byte { return []byte{0} },
	}
	for name, damage := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newGRPCCluster(t)
				for _, s := range cluster.servers {
					s.snapshot = damage
				}

				err := cluster.newClient(cluster.clientURLs()...).Snapshot(t.Context(), io.Discard)

				require.ErrorIs(t, err, lifecycle.Invalid)
			})
		})
	}
}

func TestSnapshotThatStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newGRPCCluster(t)
		hold := make(chan struct{})
		defer close(hold)
		for _, s := range cluster.servers {
			s.snapshot = func(b []byte) []byte { <-hold; return b }
		}
		began := time.Now()

		err := cluster.newClient(cluster.clientURLs()...).Snapshot(t.Context(), io.Discard)

		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.ErrorContains(t, err, "sent nothing for 5s")
		require.Equal(t, defaultTimeout, time.Since(began))
	})
}

type credentialMap map[string]lifecycle.Credential

func (c credentialMap) Credential(_ context.Context, name string) (lifecycle.Credential, error) {
	return c[name], nil
}

func TestConfigErrors(t *testing.T) {
	tests := map[string]etcdv3.Config{
		"there is no endpoint": {},
		"is not a URL":         {Endpoints: []string{"ncn-m001.nmn:2379"}},
		"need Credentials":     {Endpoints: []string{"https://127.0.0.1:1"}},
		"not a certificate with its": {
			Endpoints:   []string{"https://127.0.0.1:1"},
			Credentials: credentialMap{"etcd-client": {Password: lifecycle.NewSecret("hunter2")}},
		},
	}
	for want, cfg := range tests {
		t.Run(want, func(t *testing.T) {
			_, err := etcdv3.New(cfg).Members(t.Context())

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, want)
			require.NotContains(t, err.Error(), "hunter2")
		})
	}
}

// A client that waited for its timeout would report "no response" instead of the refusal.
func TestAllEndpointsUnreachable(t *testing.T) {
	endpoints := []string{"http://127.0.0.1:1", "http://127.0.0.1:2"}

	_, err := etcdv3.New(etcdv3.Config{Endpoints: endpoints, Timeout: time.Minute}).Members(t.Context())

	require.ErrorIs(t, err, lifecycle.Unavailable)
	require.ErrorContains(t, err, "http://127.0.0.1:2")
	require.ErrorContains(t, err, "connection refused")
	require.NotContains(t, err.Error(), "no response")
}

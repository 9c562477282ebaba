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
		w := newGRPCCluster(t)
		etcdtest.Run(t, w.newClient(w.clientURLs()...), w)
	})
}

// One endpoint leads to the others by their client URLs.
func TestOneEndpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newGRPCCluster(t)
		members, err := w.newClient(w.clientURLs()[0]).Members(t.Context())
		require.NoError(t, err)
		require.Equal(t, 1, etcd.FaultTolerance(members), "%+v", members)
	})
}

func TestReachableUnhealthyMembers(t *testing.T) {
	for name, row := range map[string]struct {
		fault func(*grpcMember)
		want  string
		takes time.Duration
	}{
		"alarm": {
			func(s *grpcMember) { s.alarms = []string{"memberID:7 alarm:NOSPACE "} }, "memberID:7 alarm:NOSPACE", 0,
		},
		"lags": {
			func(s *grpcMember) { s.read = func(ctx context.Context) { <-ctx.Done() } },
			"no response in 5s", defaultTimeout,
		},
		"a URL of another one": {
			func(s *grpcMember) { s.addr = s.w.servers[0].addr }, "none of its client URLs leads to this member", 0,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newGRPCCluster(t)
				row.fault(w.servers[2])
				client := w.newClient(w.clientURLs()...)
				began := time.Now()
				members, err := client.Members(t.Context())
				require.NoError(t, err)
				require.Equal(t, row.takes, time.Since(began))
				require.True(t, members[1].Healthy)
				require.False(t, members[2].Healthy)
				require.Contains(t, members[2].Reason, row.want)
				require.ErrorContains(t, etcd.CheckCanLeave(members, members[0]), "ncn-m003")
			})
		})
	}
}

func TestEndpointOfAnotherCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newGRPCCluster(t)
		w.servers[2].cluster = 7
		_, err := w.newClient(w.clientURLs()...).Members(t.Context())
		require.ErrorIs(t, err, lifecycle.Conflict)
		require.ErrorContains(t, err, w.clientURLs()[2])
	})
}

func TestSnapshotThatIsDamaged(t *testing.T) {
	for name, damage := range map[string]func([]byte) []byte{
		"cut off": func(b []byte) []byte { return b[:len(b)-32] },
		"changed": func(b []byte) []byte { b[100]++; return b },
		"empty":   func([]byte) []byte { return []byte{0} },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newGRPCCluster(t)
				for _, s := range w.servers {
					s.snapshot = damage
				}
				require.ErrorIs(t, w.newClient(w.clientURLs()...).Snapshot(t.Context(), io.Discard), lifecycle.Invalid)
			})
		})
	}
}

func TestSnapshotThatStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newGRPCCluster(t)
		hold := make(chan struct{})
		defer close(hold)
		for _, s := range w.servers {
			s.snapshot = func(b []byte) []byte { <-hold; return b }
		}
		began := time.Now()
		err := w.newClient(w.clientURLs()...).Snapshot(t.Context(), io.Discard)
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
	for want, cfg := range map[string]etcdv3.Config{
		"there is no endpoint": {},
		"is not a URL":         {Endpoints: []string{"ncn-m001.nmn:2379"}},
		"need Credentials":     {Endpoints: []string{"https://127.0.0.1:1"}},
		"not a certificate with its": {
			Endpoints:   []string{"https://127.0.0.1:1"},
			Credentials: credentialMap{"etcd-client": {Password: lifecycle.NewSecret("hunter2")}},
		},
	} {
		_, err := etcdv3.New(cfg).Members(t.Context())
		require.ErrorIs(t, err, lifecycle.Invalid)
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), "hunter2")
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

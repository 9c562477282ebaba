package etcdv3_test

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/etcd/etcdtest"
	"github.com/ncnkit/lifecycle/etcd/etcdv3"
)

func newTestClient(endpoints ...string) *etcdv3.Client {
	return etcdv3.New(etcdv3.Config{Endpoints: endpoints, Timeout: time.Minute})
}

func TestConformance(t *testing.T) {
	w := newGRPCCluster(t)
	etcdtest.Run(t, etcdv3.New(etcdv3.Config{Endpoints: w.clientURLs()}), w)
}

// One endpoint leads to the others by their client URLs.
func TestOneEndpoint(t *testing.T) {
	w := newGRPCCluster(t)
	members, err := newTestClient(w.clientURLs()[0]).Members(t.Context())
	require.NoError(t, err)
	require.Equal(t, 1, etcd.FaultTolerance(members), "%+v", members)
}

func TestReachableUnhealthyMembers(t *testing.T) {
	for name, row := range map[string]struct {
		fault func(*grpcMember)
		want  string
	}{
		"alarm": {
			func(s *grpcMember) { s.alarms = []string{"memberID:7 alarm:NOSPACE "} }, "memberID:7 alarm:NOSPACE",
		},
		"lags": {
			func(s *grpcMember) { s.read = func(ctx context.Context) { <-ctx.Done() } }, "no answer in 2s",
		},
		"a URL of another one": {
			func(s *grpcMember) { s.addr = s.w.servers[0].addr }, "none of its client URLs leads to this member",
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newGRPCCluster(t)
			row.fault(w.servers[2])
			client := newTestClient(w.clientURLs()...)
			if name == "lags" { // only this row waits for the timeout
				client = etcdv3.New(etcdv3.Config{Endpoints: w.clientURLs(), Timeout: 2 * time.Second})
			}
			members, err := client.Members(t.Context())
			require.NoError(t, err)
			require.True(t, members[1].Healthy)
			require.False(t, members[2].Healthy)
			require.Contains(t, members[2].Reason, row.want)
			require.ErrorContains(t, etcd.CheckCanLeave(members, members[0]), "ncn-m003")
		})
	}
}

func TestEndpointOfAnotherCluster(t *testing.T) {
	w := newGRPCCluster(t)
	w.servers[2].cluster = 7
	_, err := newTestClient(w.clientURLs()...).Members(t.Context())
	require.ErrorIs(t, err, lifecycle.Conflict)
	require.ErrorContains(t, err, w.clientURLs()[2])
}

func TestSnapshotThatIsDamaged(t *testing.T) {
	for name, damage := range map[string]func([]byte) []byte{
		"cut off": func(b []byte) []byte { return b[:len(b)-32] },
		"changed": func(b []byte) []byte { b[100]++; return b },
		"empty":   func([]byte) []byte { return []byte{0} },
	} {
		t.Run(name, func(t *testing.T) {
			w := newGRPCCluster(t)
			for _, s := range w.servers {
				s.snapshot = damage
			}
			require.ErrorIs(t, newTestClient(w.clientURLs()...).Snapshot(t.Context(), io.Discard), lifecycle.Invalid)
		})
	}
}

func TestSnapshotThatStalls(t *testing.T) {
	w := newGRPCCluster(t)
	hold := make(chan struct{})
	defer close(hold)
	for _, s := range w.servers {
		s.snapshot = func(b []byte) []byte { <-hold; return b }
	}
	err := etcdv3.New(etcdv3.Config{Endpoints: w.clientURLs(), Timeout: 2 * time.Second}).Snapshot(t.Context(),
		io.Discard)
	require.ErrorIs(t, err, lifecycle.Unavailable)
	require.ErrorContains(t, err, "sent nothing for 2s")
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

func TestAllEndpointsUnreachable(t *testing.T) {
	began := time.Now()
	_, err := newTestClient("http://127.0.0.1:1", "http://127.0.0.1:2").Members(t.Context())
	require.ErrorIs(t, err, lifecycle.Unavailable)
	require.ErrorContains(t, err, "http://127.0.0.1:2")
	require.ErrorContains(t, err, "connection refused")
	require.Less(t, time.Since(began), time.Minute, "the refusal is known at once")
}

package etcdjournal

import (
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

// The tests against real etcd are in internal/itest.

func TestWrongConfigIsRefused(t *testing.T) {
	plain := []string{"http://127.0.0.1:1"}
	for name, cfg := range map[string]Config{
		"no endpoint":               {},
		"no scheme":                 {Endpoints: []string{"etcd-1:2379"}},
		"two schemes":               {Endpoints: []string{"https://etcd-1:2379", "http://etcd-2:2379"}},
		"https without credentials": {Endpoints: []string{"https://etcd-1:2379"}},
		"prefix without a slash":    {Endpoints: plain, Prefix: "/site"},
		"lease below a second":      {Endpoints: plain, Lease: time.Millisecond},
		"negative timeout":          {Endpoints: plain, Timeout: -1},
	} {
		t.Run(name, func(t *testing.T) {
			j := New(cfg)
			_, err := j.Find(t.Context(), lifecycle.Query{})
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.NoError(t, j.Close())
		})
	}
}

func TestClosedJournalIsRefused(t *testing.T) {
	j := New(Config{Endpoints: []string{"http://127.0.0.1:1"}})
	require.NoError(t, j.Close())
	_, err := j.Acquire(t.Context(), "ncn-w001", "r1", "test")
	require.ErrorIs(t, err, lifecycle.Invalid)
}

func TestOrderKeySortsNewestFirst(t *testing.T) {
	noon := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	var keys []string
	for _, began := range []time.Time{noon.Add(time.Second), noon.Add(1), noon, time.Unix(-1, 0), {}} {
		for _, run := range []string{"z", "p1", "p", "a_", "aZ", "a0", "a.", "a-", "a"} {
			keys = append(keys, orderKey(lifecycle.Head{Run: run, Began: began}))
		}
	}
	require.True(t, slices.IsSorted(keys), "%q", keys)
}

// The limit grows with the elapsed time, so a slow machine cannot fail the test.
func TestReconnectsPauseWhileEtcdIsDown(t *testing.T) {
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	dials := make(chan int, 1)
	go func() {
		for count := 0; ; count++ {
			conn, err := listener.Accept()
			if err != nil {
				dials <- count
				return
			}
			_ = conn.Close()
		}
	}()

	const lease, slack = time.Second, 10 // slack is for the connections of other processes
	began := time.Now()
	j := New(Config{Endpoints: []string{"http://" + listener.Addr().String()}, Lease: lease, Timeout: lease / 2})
	_, err = j.Find(t.Context(), lifecycle.Query{})
	assert.ErrorIs(t, err, lifecycle.Unavailable)
	assert.NoError(t, j.Close())
	require.NoError(t, listener.Close())
	count := <-dials
	require.LessOrEqual(t, count, int(time.Since(began)/(lease/20))+slack)
}

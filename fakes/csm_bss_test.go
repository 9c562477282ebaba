package fakes_test

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/bss/bsstest"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
)

func TestBSSConformance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bsstest.Run(t, func() bsstest.Harness {
			cluster := fakes.New(fakes.Layout{})
			return bsstest.Harness{API: cluster.BSS(), Fetch: func(ctx context.Context, host, endpoint string) error {
				return fakeaccess.BootStoreOf(cluster).WithNodeView(ctx, host, func(v membss.NodeView) error {
					v.RecordFetch(host, endpoint)
					return nil
				})
			}}
		})
	})
}

const (
	worker = "x3000c0s2b0n0" // the second node of a layout with one master and one worker
	kernel = "s3://boot-images/k/kernel"
	initrd = "s3://boot-images/k/initrd"
)

func newBootStoreCluster() (*fakes.Cluster, fakeaccess.BootStore) {
	cluster := fakes.New(fakes.Layout{Masters: 1, Workers: 1})
	return cluster, fakeaccess.BootStoreOf(cluster)
}

func findEntry(t *testing.T, store fakeaccess.BootStore, host string) membss.BootParams {
	t.Helper()
	found, err := store.Find(t.Context(), membss.BootParams{Hosts: []string{host}})
	require.NoError(t, err)
	require.Len(t, found, 1)
	return found[0]
}

// BSS selects entries by host, then by MAC address, then by NID.
func TestSelection(t *testing.T) {
	cluster, store := newBootStoreCluster()
	var comp membss.Component
	require.NoError(t, store.WithNodeView(t.Context(), "", func(v membss.NodeView) error {
		comp, _ = v.ComponentByXName(worker)
		return nil
	}))
	nid, err := comp.NID.Int64()
	require.NoError(t, err)
	mac := strings.ToUpper(comp.MAC[0])

	tests := []struct {
		name string
		put  membss.BootParams
		want []string // hosts that a PUT stores for
	}{
		{
			name: "hosts before all",
			put: membss.BootParams{
				Hosts: []string{"a", "b"}, MACs: []string{mac}, NIDs: []int32{7}, Kernel: kernel,
			},
			want: []string{"a", "b"},
		},
		{
			name: "a MAC address of a node",
			put:  membss.BootParams{MACs: []string{mac}, NIDs: []int32{7}, Kernel: kernel},
			want: []string{worker},
		},
		{
			name: "an unknown MAC address",
			put:  membss.BootParams{MACs: []string{"00:00:00:00:00:01"}},
			want: []string{"00:00:00:00:00:01"},
		},
		{name: "a NID of a node", put: membss.BootParams{NIDs: []int32{int32(nid)}}, want: []string{worker}},
		{name: "an unknown NID", put: membss.BootParams{NIDs: []int32{7}}, want: []string{"nid7"}},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			tc.put.Params = "of=" + strings.ReplaceAll(tc.name, " ", "-")

			token, err := store.Put(t.Context(), tc.put)

			require.NoError(t, err)
			require.NotEmpty(t, token)

			all, err := store.All(t.Context())
			require.NoError(t, err)
			var got []string
			for _, e := range all {
				if e.Params == tc.put.Params {
					got = append(got, e.Hosts...)
				}
			}
			require.Equal(t, tc.want, got)
		})
	}

	found, err := store.Find(t.Context(), membss.BootParams{MACs: []string{mac}})
	require.NoError(t, err)
	require.Equal(t, []string{worker}, found[0].Hosts)

	found, err = store.Find(t.Context(), membss.BootParams{Hosts: []string{"ncn-w001"}}) // by its FQDN
	require.NoError(t, err)
	require.Equal(t, []string{worker}, found[0].Hosts)

	_, err = store.Find(t.Context(), membss.BootParams{Hosts: []string{"x"}, NIDs: []int32{9}, Kernel: "k"})
	require.EqualError(t, err, "Cannot find boot parameters for requested Hosts, NIDs or kernel")

	_, err = store.Find(t.Context(), membss.BootParams{})
	require.ErrorIs(t, err, lifecycle.Invalid)

	require.Len(t, cluster.Calls(), 6, "one call is recorded for each host that is written")
}

// BSS appends the parameters that are stored for a kernel to those of every host that boots it.
func TestImages(t *testing.T) {
	cluster, store := newBootStoreCluster()
	ctx := t.Context()
	_, err := store.Put(ctx, membss.BootParams{
		Hosts: []string{worker}, Params: "a=b metal.no-wipe=1", Kernel: kernel, Initrd: initrd,
	})
	require.NoError(t, err)

	// A PATCH that finds no host sets the parameters of all hosts that boot the kernel.
	require.NoError(t, store.Patch(ctx, membss.BootParams{
		MACs: []string{"00:00:00:00:00:01"}, Kernel: kernel, Params: "oops=1",
	}, nil))
	require.Equal(t, "a=b metal.no-wipe=1", findEntry(t, store, worker).Params,
		"a GET returns only the host's parameters")

	var line string
	require.NoError(t, store.WithNodeView(ctx, "", func(v membss.NodeView) error {
		line = v.FirstBootData(worker).CommandLine()
		return nil
	}))
	require.Equal(t, "a=b metal.no-wipe=1 oops=1", line)

	found, err := store.Find(ctx, membss.BootParams{Kernel: kernel})
	require.NoError(t, err)
	require.Equal(t, []membss.BootParams{{Kernel: kernel, Params: "oops=1"}}, found)

	token, err := store.Put(ctx, membss.BootParams{Kernel: kernel, Params: "metal.no-wipe=0"})
	require.NoError(t, err)
	require.Empty(t, token, "images have no referral token")
	require.NotEmpty(t, cluster.Check(), "the image's parameters arm the node, and the invariant I7 sees it")
}

func TestPatchRules(t *testing.T) {
	_, store := newBootStoreCluster()
	ctx := t.Context()
	merge := func(host, cloudInit string) string {
		p := membss.BootParams{Hosts: []string{host}}
		require.NoError(t, json.Unmarshal([]byte(cloudInit), &p.CloudInit))
		require.NoError(t, store.Patch(ctx, p, nil))
		text, err := json.Marshal(findEntry(t, store, host).CloudInit.MetaData)
		require.NoError(t, err)
		return string(text)
	}

	_, err := store.Put(ctx, membss.BootParams{Hosts: []string{"x"}, Params: "a=b"})
	require.NoError(t, err)

	// Each patch applies to the result of the previous one.
	steps := []struct{ name, patch, want string }{
		{name: "null leaves alone", patch: `{"meta-data":null}`, want: `null`},
		{name: "an empty object leaves alone", patch: `{"meta-data":{}}`, want: `null`},
		{
			name:  "into nothing, the patch is taken as it is",
			patch: `{"meta-data":{"gone":null,"a":{"b":null}}}`,
			want:  `{"a":{"b":null},"gone":null}`,
		},
		{
			name:  "into something, null deletes",
			patch: `{"meta-data":{"gone":null,"a":{"c":1},"d":{"e":null,"f":2}}}`,
			want:  `{"a":{"b":null,"c":1},"d":{"f":2}}`,
		},
		{
			name:  "lists and scalars replace",
			patch: `{"meta-data":{"a":[1],"d":"flat"}}`,
			want:  `{"a":[1],"d":"flat"}`,
		},
		{name: "everything deleted", patch: `{"meta-data":{"a":null,"d":null}}`, want: `{}`},
	}
	for _, step := range steps {
		require.Equal(t, step.want, merge("x", step.patch), step.name)
	}

	p := membss.BootParams{Hosts: []string{"x"}}
	p.CloudInit.PhoneHome = membss.PhoneHome{RSA: "r", Hostname: "h"}
	require.NoError(t, store.Patch(ctx, p, nil))
	p.CloudInit.PhoneHome = membss.PhoneHome{ED25519: "e"}
	require.NoError(t, store.Patch(ctx, p, nil))
	require.Equal(t, membss.PhoneHome{ED25519: "e"}, findEntry(t, store, "x").CloudInit.PhoneHome,
		"phone-home is replaced as a whole")

	err = store.Patch(ctx, membss.BootParams{Hosts: []string{"x", "nosuch"}, Params: "c=d"}, nil)
	require.ErrorIs(t, err, lifecycle.NotFound)
	require.Equal(t, "a=b", findEntry(t, store, "x").Params, "all are read before the first is stored")
}

// PUT changes the referral token, and PATCH keeps it. BOS sessions use the token to notice changes.
func TestReferralToken(t *testing.T) {
	_, store := newBootStoreCluster()
	ctx := t.Context()
	token := func() (token string) {
		require.NoError(t, store.WithNodeView(ctx, "", func(v membss.NodeView) error {
			token = v.FirstBootData(worker).Token
			return nil
		}))
		return token
	}
	first := token()

	require.NoError(t, store.Patch(ctx, membss.BootParams{Hosts: []string{worker}, Params: "a=b"}, nil))
	require.Equal(t, first, token())

	second, err := store.Put(ctx, membss.BootParams{Hosts: []string{worker}, Params: "a=b"})
	require.NoError(t, err)
	require.NotEqual(t, first, second)
	require.Equal(t, second, token())
}

// As on the real service, concurrent patches overwrite each other, and every writer gets a success.
func TestConcurrentPatchesAreLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		api := fakes.New(fakes.Layout{}).BSS()
		require.NoError(t, api.Put(t.Context(), bss.Entry{
			Hosts: []string{bss.Global}, CloudInit: bss.CloudInit{MetaData: map[string]any{"a": "b"}},
		}))

		var wg sync.WaitGroup
		for i := range 200 {
			wg.Go(func() {
				time.Sleep(time.Duration(i) * 100 * time.Microsecond)
				patch := fmt.Sprintf(`{"meta-data":{"key-%d":true}}`, i)
				err := api.Patch(t.Context(), bss.Patch{Host: bss.Global, CloudInit: json.RawMessage(patch)})
				if err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()

		e, err := api.Get(t.Context(), bss.Global)
		require.NoError(t, err)
		require.Less(t, len(e.CloudInit.MetaData), 1+200, "some patches are lost")
		require.Greater(t, len(e.CloudInit.MetaData), 1, "some patches are stored")
	})
}

// If two writers read before either stores, one change is lost, and both get a success.
func TestLostUpdate(t *testing.T) {
	_, store := newBootStoreCluster()
	ctx := t.Context()
	change := func(key string) membss.BootParams {
		p := membss.BootParams{Hosts: []string{worker}}
		p.CloudInit.MetaData = map[string]any{key: true}
		return p
	}

	var inner error
	require.NoError(t, store.Patch(ctx, change("slow"), func() { inner = store.Patch(ctx, change("quick"), nil) }))
	require.NoError(t, inner)
	got := findEntry(t, store, worker).CloudInit.MetaData
	require.Contains(t, got, "slow")
	require.NotContains(t, got, "quick")

	// A patch without effect is not stored, and so overwrites no other change.
	same := membss.BootParams{Hosts: []string{worker}, Params: findEntry(t, store, worker).Params}
	require.NoError(t, store.Patch(ctx, same, func() { inner = store.Patch(ctx, change("quick"), nil) }))
	require.NoError(t, inner)
	require.Contains(t, findEntry(t, store, worker).CloudInit.MetaData, "quick")
}

func TestStaleReads(t *testing.T) {
	cluster, store := newBootStoreCluster()
	ctx := t.Context()
	before := findEntry(t, store, worker)
	require.NoError(t, cluster.BSS().Patch(ctx, bss.Patch{Host: worker, Params: "new=1"}))

	cluster.ServeStale(fakes.BSSGet.On("ncn-w001").Times(2))
	e, err := cluster.BSS().Get(ctx, worker)
	require.NoError(t, err)
	require.Equal(t, before.Params, e.Params)
	require.Empty(t, cmp.Diff(before, findEntry(t, store, worker)))
	require.Equal(t, "new=1", findEntry(t, store, worker).Params)

	_, err = store.Put(ctx, membss.BootParams{Hosts: []string{"x"}, Params: "a=b"})
	require.NoError(t, err)
	cluster.ServeStale(fakes.BSSGet.On("x"))
	_, err = cluster.BSS().Get(ctx, "x")
	require.ErrorIs(t, err, lifecycle.NotFound, "the entry did not exist before the last write")
}

func TestHistory(t *testing.T) {
	_, store := newBootStoreCluster()
	ctx := t.Context()
	require.NoError(t, store.WithNodeView(ctx, "", func(v membss.NodeView) error {
		v.RecordFetch("b", "user-data")
		v.RecordFetch("b", "bootscript")
		v.RecordFetch("a", "bootscript")
		return nil
	}))

	tests := map[string]struct {
		name, endpoint string
		want           []string // the node, the endpoint, and whether it was fetched
	}{
		"all nodes":        {want: []string{"a bootscript true", "b bootscript true", "b user-data true"}},
		"one node":         {name: "b", want: []string{"b bootscript true", "b user-data true"}},
		"one endpoint":     {name: "b", endpoint: "user-data", want: []string{"b user-data true"}},
		"never fetched":    {name: "a", endpoint: "user-data", want: []string{"a user-data false"}},
		"unknown endpoint": {name: "a", endpoint: "zzz"},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			lines, err := store.EndpointHistory(ctx, tc.name, tc.endpoint)

			require.NoError(t, err)
			var got []string
			for _, l := range lines {
				got = append(got, fmt.Sprintf("%s %s %t", l.Name, l.Endpoint, l.LastEpoch > 0))
			}
			require.Equal(t, tc.want, got)
		})
	}

	_, err := store.EndpointHistory(ctx, "", "bootscript")
	require.ErrorIs(t, err, lifecycle.Internal)
}

package fakes_test

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/membss"
	"github.com/ncnkit/lifecycle/power"
)

func readDump(t *testing.T, name string) []byte {
	t.Helper()
	dir := os.Getenv("LIFECYCLE_SHARED")
	if dir == "" {
		t.Skip("LIFECYCLE_SHARED is not set: the dumps of a real system are NOT tested")
	}
	text, err := os.ReadFile(filepath.Join(dir, "data", name))
	require.NoError(t, err)
	return text
}

// TestRealSystem builds a cluster like a real system from its dumps, and reboots a node of it.
func TestRealSystem(t *testing.T) {
	sls, entries := readDump(t, "sls-management-ncns.json"), readDump(t, "bss-bootparameters.json")

	synctest.Test(t, func(t *testing.T) {
		nodes, err := fakes.NodesFromSLS(bytes.NewReader(sls))
		require.NoError(t, err)
		require.Contains(t, nodes, lifecycle.Node{
			Name: "ncn-w003", Role: lifecycle.Worker, XName: "x3000c0s11b0n0", BMC: "x3000c0s11b0",
		})
		cluster := fakes.NewCluster(t, fakes.Layout{Nodes: nodes})
		require.NoError(t, fakeaccess.ClusterOf(cluster).LoadBSS(bytes.NewReader(entries)))

		// Loaded data are returned as by the real system, in its order.
		all, err := fakeaccess.BootStoreOf(cluster).All(t.Context())
		require.NoError(t, err)
		text, err := json.Marshal(all)
		require.NoError(t, err)
		var got, want any
		require.NoError(t, json.Unmarshal(text, &got))
		require.NoError(t, json.Unmarshal(entries, &want))
		require.Empty(t, cmp.Diff(want, got))

		m := cluster.Machine("ncn-w003")
		cmdline := func() string {
			text, err := m.ReadFile("/proc/cmdline")
			require.NoError(t, err)
			return string(text)
		}
		require.Contains(t, cmdline(), "metal.server=http://rgw-vip.nmn/ncn-images/k8s/0.1.109",
			"a running machine gets the loaded parameters")
		boot := m.BootID()

		api := cluster.BSS()
		e, err := api.Get(t.Context(), "x3000c0s11b0n0")
		require.NoError(t, err)
		e.Params = strings.ReplaceAll(e.Params, "0.1.109", "0.1.110")
		require.NoError(t, api.Put(t.Context(), e))

		bmc := power.BMC{Host: "x3000c0s11b0"}
		require.NoError(t, power.SetBoot(t.Context(), cluster.Power(), bmc, power.Boot{Device: power.PXE, EFI: true}))
		require.NoError(t, power.Cycle(fakes.AllowUnsafe(t.Context()), cluster.Power(), bmc))
		time.Sleep(10 * time.Minute) // let the node boot

		require.NotEqual(t, boot, m.BootID())
		require.Contains(t, cmdline(), "metal.server=http://rgw-vip.nmn/ncn-images/k8s/0.1.110")
		require.Equal(t, 1, m.Generation(), "it was disarmed, so it kept its disks")
	})
}

func TestLoadBSS(t *testing.T) {
	cluster := fakes.New(fakes.Layout{Masters: 1, Workers: 1})
	store := fakeaccess.BootStoreOf(cluster)
	other := findEntry(t, store, "x3000c0s1b0n0")

	malformed := map[string]string{
		"no JSON":                `[{`,
		"no array":               `{"hosts":["x"]}`,
		"neither host nor image": `[{"hosts":["` + worker + `"],"params":"a=b"},{"params":"c=d"}]`,
	}
	for name, text := range malformed {
		t.Run(name, func(t *testing.T) {
			require.ErrorIs(t, fakeaccess.ClusterOf(cluster).LoadBSS(strings.NewReader(text)), lifecycle.Invalid)
		})
	}
	require.NotEqual(t, "a=b", findEntry(t, store, worker).Params, "an array that is refused changes nothing")

	const dump = `[{"kernel":"k","params":"of=kernel"},` +
		`{"hosts":["` + worker + `"],"kernel":"k","params":"metal.server=m metal.no-wipe=1"}]`
	require.NoError(t, fakeaccess.ClusterOf(cluster).LoadBSS(strings.NewReader(dump)))

	require.Equal(t, other, findEntry(t, store, "x3000c0s1b0n0"), "hosts that are not in the dump stay")
	cmdline, err := cluster.Machine("ncn-w001").ReadFile("/proc/cmdline")
	require.NoError(t, err)
	require.Equal(t, "metal.server=m metal.no-wipe=1 of=kernel\n", string(cmdline))
}

func TestNodesFromSLS(t *testing.T) {
	const good = `{"Parent":"x1c0s1b0","Xname":"x1c0s1b0n0","ExtraProperties":{"Aliases":["ncn-m001"],"SubRole":"Master"}}`
	nodes, err := fakes.NodesFromSLS(strings.NewReader(`null`)) // what SLS returns when it finds nothing
	require.NoError(t, err)
	require.Empty(t, nodes)

	malformed := map[string]struct{ text, want string }{
		"no JSON": {text: `{`, want: "want the array"},
		"no alias": {
			text: `[{"Parent":"p","Xname":"x1","ExtraProperties":{"SubRole":"Worker"}}]`,
			want: "x1",
		},
		"no parent": {
			text: `[{"Xname":"x1","ExtraProperties":{"Aliases":["a"],"SubRole":"Worker"}}]`,
			want: "Parent",
		},
		"other role": {
			text: `[{"Parent":"p","Xname":"x1","ExtraProperties":{"Aliases":["uan01"],"SubRole":"UAN"}}]`,
			want: `"UAN"`,
		},
		"twice": {text: `[` + good + `,` + good + `]`, want: "twice"},
		"not a string": {
			text: `[{"Parent":"p","Xname":"x1","ExtraProperties":{"Aliases":[1],"SubRole":"Worker"}}]`,
			want: "x1",
		},
	}
	for name, tc := range malformed {
		t.Run(name, func(t *testing.T) {
			_, err := fakes.NodesFromSLS(strings.NewReader(tc.text))

			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, tc.want)
		})
	}

	nodes, err = fakes.NodesFromSLS(strings.NewReader(`[` + good + `]`))
	require.NoError(t, err)
	require.Equal(t, []lifecycle.Node{
		{Name: "ncn-m001", Role: lifecycle.Master, XName: "x1c0s1b0n0", BMC: "x1c0s1b0"},
	}, nodes)
}

func TestLoadHSM(t *testing.T) {
	cluster := fakes.New(fakes.Layout{Masters: 1})
	require.ErrorIs(t, fakeaccess.ClusterOf(cluster).LoadHSM(strings.NewReader(`[]`)), lifecycle.Invalid)

	const file = `{"Components":[{"ID":"x1","NID":7}],"IPAddresses":{"10.0.0.1":{"ComponentID":"x1"}}}`
	require.NoError(t, fakeaccess.ClusterOf(cluster).LoadHSM(strings.NewReader(file)))

	require.NoError(t, fakeaccess.BootStoreOf(cluster).WithNodeView(t.Context(), "", func(v membss.NodeView) error {
		comp, ok := v.ComponentByNID(7)
		require.True(t, ok)
		require.Equal(t, "x1", comp.ID)
		xname, _ := v.XNameByIP("10.0.0.1")
		require.Equal(t, "x1", xname)
		_, ok = v.ComponentByXName("x3000c0s1b0n0")
		require.False(t, ok, "the file replaces all")
		return nil
	}))
}

func FuzzNodesFromSLS(f *testing.F) {
	f.Add(`[{"Parent":"p","Xname":"x1","ExtraProperties":{"Aliases":["ncn-w001"],"SubRole":"Worker"}}]`)
	f.Add(`[{"ExtraProperties":{"Aliases":[null]}}]`)
	f.Fuzz(func(t *testing.T, text string) {
		nodes, err := fakes.NodesFromSLS(strings.NewReader(text))

		for _, n := range nodes {
			require.NoError(t, err, "an error comes without nodes")
			require.NoError(t, lifecycle.CheckName(n.Name))
			require.NotEmpty(t, n.XName)
		}
	})
}

func FuzzLoadBSS(f *testing.F) {
	f.Add(`[{"hosts":["Global"],"cloud-init":{"meta-data":{"a":1}}},{"kernel":"k"}]`)
	f.Add(`null`)
	f.Fuzz(func(t *testing.T, text string) {
		cluster := fakes.New(fakes.Layout{})
		if fakeaccess.ClusterOf(cluster).LoadBSS(strings.NewReader(text)) != nil {
			return
		}
		if _, err := fakeaccess.BootStoreOf(cluster).All(t.Context()); err != nil {
			t.Fatal(err)
		}
	})
}

package kube_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// fixedNodes is an API that only reads nodes.
type fixedNodes struct {
	kube.API
	nodes []kube.Node
}

func (f fixedNodes) Nodes(context.Context) ([]kube.Node, error) { return f.nodes, nil }

func (f fixedNodes) Node(_ context.Context, name string) (kube.Node, error) {
	for _, n := range f.nodes {
		if n.Name == name {
			return n, nil
		}
	}
	return kube.Node{}, lifecycle.NotFound
}

func TestInventoryHasRolesAddressesAndOverrides(t *testing.T) {
	node := func(name, role, address string) kube.Node {
		labels := map[string]string{"node-role.kubernetes.io/" + role: ""}
		return kube.Node{Meta: kube.Meta{Name: name, Labels: labels}, Address: address}
	}
	inventory := kube.Inventory{
		API: fixedNodes{nodes: []kube.Node{
			node("a.east.example", "control-plane", "10.0.0.1"), node("a.west.example", "master", "10.0.0.2"),
			node("b", "gpu", "10.0.0.3"), node("c", "etcd", "10.0.0.4"),
		}},
		Overrides: map[string]lifecycle.Node{"b": {Addr: "jump:2203"}, "c": {Role: lifecycle.Master}},
	}
	want := lifecycle.StaticInventory{
		{Name: "a.east.example", Role: lifecycle.Master, Addr: "10.0.0.1"},
		{Name: "a.west.example", Role: lifecycle.Master, Addr: "10.0.0.2"},
		{Name: "b", Role: lifecycle.Worker, Addr: "jump:2203"},
		{Name: "c", Role: lifecycle.Master, Addr: "10.0.0.4"},
	}

	tests := map[string]struct {
		inventory   lifecycle.Inventory
		isTransient bool
	}{
		"from Kubernetes": {inventory: &inventory, isTransient: true},
		"static":          {inventory: &want},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			inventory := tt.inventory
			for i := range want {
				want[i].Transient = tt.isTransient
			}

			all, err := inventory.Nodes(t.Context())
			require.NoError(t, err)
			require.EqualValues(t, want, all)

			one, err := inventory.Node(t.Context(), "a.west.example")
			require.NoError(t, err)
			require.Equal(t, want[1], one)

			_, err = inventory.Node(t.Context(), "a")
			require.ErrorIs(t, err, lifecycle.NotFound, "a first label is no alias")
		})
	}
}

// addressInInventory returns the inventory's address for a Node that reports the given one.
func addressInInventory(t *testing.T, reported string) string {
	nodes := []kube.Node{{Meta: kube.Meta{Name: "a"}, Address: reported}, {Meta: kube.Meta{Name: "b"}}}
	all, err := kube.Inventory{API: fixedNodes{nodes: nodes}}.Nodes(t.Context())
	require.NoError(t, err, "one Node must not break the inventory")
	require.Len(t, all, 2)
	return all[0].Addr
}

func TestInventoryKeepsValidAddresses(t *testing.T) {
	for _, address := range []string{"10.0.0.1", "10.0.0.1:2201", "fd00::1", "[fd00::1]:22", "A.example", "a:22"} {
		t.Run(address, func(t *testing.T) {
			require.Equal(t, address, addressInInventory(t, address))
		})
	}
}

func FuzzInventoryAddressIsOneWord(f *testing.F) {
	tests := []string{
		"fe80::1%$(id)", "[fe80::1%;id]:22", "-oProxyCommand", "a b", "a\n", "a:$(id)", "a:", "*", "\x1b[2J",
	}
	for _, address := range tests {
		f.Add(address)
	}
	f.Fuzz(func(t *testing.T, address string) {
		require.Regexp(t, `^([\w:\[][-\w.:\]]*[\w:]|\w)?$`, addressInInventory(t, address))
	})
}

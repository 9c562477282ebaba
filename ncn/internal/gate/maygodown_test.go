package gate_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
)

// twoWorkers is a Kubernetes API with the Nodes a and b.
type twoWorkers struct {
	kube.API
	a, b  kube.Node
	lists int
}

func (k *twoWorkers) Node(_ context.Context, name string) (kube.Node, error) {
	return map[string]kube.Node{"a": k.a, "b": k.b}[name], nil
}

func (k *twoWorkers) Nodes(context.Context) ([]kube.Node, error) {
	k.lists++
	return []kube.Node{k.a, k.b}, nil
}

// A job remembers which worker to ask, and never that worker's answer.
func TestCanSpareNeedsNewEvidenceInAJob(t *testing.T) {
	for name, change := range map[string]func(*twoWorkers, *gate.Machine){
		"cordoned":      func(k *twoWorkers, _ *gate.Machine) { k.b.Unschedulable = true },
		"not ready":     func(k *twoWorkers, _ *gate.Machine) { k.b.Conditions = nil },
		"shutting down": func(_ *twoWorkers, m *gate.Machine) { m.Stopping = true },
		"the node is a master": func(k *twoWorkers, _ *gate.Machine) {
			k.a.Labels = map[string]string{"node-role.kubernetes.io/control-plane": ""}
		},
	} {
		t.Run(name, func(t *testing.T) {
			ready := []kube.Condition{{Type: "Ready", Status: "True"}}
			k := &twoWorkers{
				a: kube.Node{Meta: kube.Meta{Name: "a"}, Conditions: ready},
				b: kube.Node{Meta: kube.Meta{Name: "b"}, Conditions: ready},
			}
			inventory := lifecycle.StaticInventory{
				{Name: "a", Role: lifecycle.Worker}, {Name: "b", Role: lifecycle.Worker},
			}
			var machine gate.Machine
			c := gate.Cluster{Inventory: inventory, Kube: k}
			c.Inspect = func(context.Context, lifecycle.Node) (gate.Machine, error) { return machine, nil }
			ctx := jobscope.New(t.Context())
			for range 3 {
				require.NoError(t, c.CanSpare(ctx, inventory[0]))
			}
			require.Equal(t, 1, k.lists)
			change(k, &machine)
			require.ErrorIs(t, c.CanSpare(ctx, inventory[0]), lifecycle.Precondition)
		})
	}
}

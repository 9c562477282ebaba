package boot

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/power"
)

type bmcThatReportsOff struct{ power.Controller }

func (bmcThatReportsOff) State(context.Context, power.BMC) (power.State, error) {
	return power.Off, nil
}

// Each case draws a conclusion from a silent node, which it must not draw from a broken relay.
func TestBrokenRelayPermitsNoPowerCut(t *testing.T) {
	conclusions := map[string]func(context.Context, *Restart) bool{
		"the node is off": func(ctx context.Context, r *Restart) bool {
			isOff, _ := r.BMC.IsOff(ctx)
			return isOff
		},
		"the BMC is the node's": func(ctx context.Context, r *Restart) bool {
			isReachable, err := r.isReachable(ctx)
			return err == nil && !isReachable
		},
		"it needs no shutdown command": func(ctx context.Context, r *Restart) bool {
			return r.shutDownByCommand(ctx) == nil
		},
		"the cut needs no gate": func(ctx context.Context, r *Restart) bool {
			r.MayCutPower = func(context.Context) error { return errors.New("etcd needs the node") }
			return r.checkMayCutPower(ctx) == nil
		},
		"the cut cannot harm the peer": func(ctx context.Context, r *Restart) bool {
			r.Inventory = lifecycle.StaticInventory{{Name: "n2", Role: lifecycle.Worker}}
			_, err := r.listWitnesses(ctx)
			return err == nil
		},
	}
	for conclusion, isDrawn := range conclusions {
		t.Run(conclusion, func(t *testing.T) {
			failingWith := func(err error) *Restart {
				runner := stub.Runner(func(lifecycle.Command) (string, error) { return "", err })
				m := machine.Machine{Node: lifecycle.Node{Name: "n1", BMC: "bmc1"}, Exec: runner, UUID: "u"}
				return &Restart{Machine: m, BMC: BMC{Power: bmcThatReportsOff{}, Machine: m}}
			}

			require.True(t, isDrawn(t.Context(), failingWith(lifecycle.Unavailable)))
			require.False(
				t,
				isDrawn(t.Context(), failingWith(lifecycle.Unavailable.Errorf("%w", lifecycle.ErrRelayFailed))),
			)
		})
	}
}

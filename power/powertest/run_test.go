package powertest_test

import (
	"context"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/powertest"
)

// verdict records whether a suite has failed.
type verdict struct {
	*testing.T
	hasFailed bool
}

func (v *verdict) Errorf(string, ...any) { v.hasFailed = true }
func (v *verdict) Fatalf(string, ...any) { v.hasFailed = true; runtime.Goexit() }

// powerButton toggles the power instead of carrying out one action.
type powerButton struct {
	power.Controller
	replaces power.Action
}

func (p powerButton) Do(ctx context.Context, bmc power.BMC, action power.Action) error {
	if action == p.replaces {
		action = power.ActionOn
		if state, _ := p.State(ctx, bmc); state == power.On {
			action = power.ActionOff
		}
	}
	return p.Controller.Do(ctx, bmc, action)
}

func TestPowerSuiteRejectsAControllerThatToggles(t *testing.T) {
	for _, action := range []power.Action{power.ActionOn, power.ActionOff, power.ActionSoftOff} {
		t.Run(string(action), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.New(fakes.Layout{Workers: 1})
				result := &verdict{T: t}
				harness := powertest.Harness{
					Controller: powerButton{cluster.Power(), action},
					BMC:        power.BMC{Host: cluster.Machine("ncn-w001").BMC()},
					Timeout:    time.Minute, PollInterval: time.Second,
				}

				var suite sync.WaitGroup
				suite.Go(func() { powertest.Run(result, harness) })
				suite.Wait()

				require.True(t, result.hasFailed)
			})
		})
	}
}

package fakes_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/power"
	"github.com/ncnkit/lifecycle/power/powertest"
)

// The fakes pass the same conformance suites as the real adapters.
func TestPowerConforms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.New(fakes.Layout{Workers: 1})

		powertest.Run(t, powertest.Harness{
			Controller:     cluster.Power(),
			BMC:            power.BMC{Name: cluster.Machine("ncn-w001").BMC(), Host: cluster.Machine("ncn-w001").BMC()},
			UUID:           cluster.Machine("ncn-w001").UUID(),
			UnreachableBMC: power.BMC{Name: "x9", Host: "10.0.0.9"},
			Timeout:        time.Minute,
			PollInterval:   time.Second,
		})
	})
}

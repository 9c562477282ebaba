package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
)

func TestDoctorFindsTwoNamesOfOneMachine(t *testing.T) {
	onCluster(t, fakes.Layout{Standalone: 3, NoBMC: true}, func(o operator) {
		o.site.Exec = rig.AliasRunner{Runner: o.site.Exec, Alias: "host3", Of: "host2"}

		stdout, _ := o.expect(1, "doctor")

		require.Contains(o.t, stdout, "the same machine")
	})
}

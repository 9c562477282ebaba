package fakes

import (
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/crus/slurm"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/ncn/kubeadm"
)

func TestEveryScriptHasARow(t *testing.T) {
	names := []string{"action-status"} // belongs to the wrapper of users' scripts
	for _, all := range []map[string]string{ncn.Scripts(), csm.Scripts(), kubeadm.Scripts(), slurm.Scripts()} {
		names = slices.AppendSeq(names, maps.Keys(all))
	}

	require.ElementsMatch(t, names, slices.Collect(maps.Keys(scripts)), "list A has the scripts; see exec_table.go")
}

package sshrun_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/jobscope"
)

func TestViewWithoutAPasswordDoesNotFailSudoRS(t *testing.T) {
	onSudoFleet(t, sudoHost{password: "right", isSudoRS: true}, "", func(t *testing.T, f *sudoFleet) {
		_, err := f.runner.Run(jobscope.ForView(t.Context()), f.nodes[0], newCommand("cat"))

		require.NoError(t, err)
		require.Zero(t, f.failures)
	})
}

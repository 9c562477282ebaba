package gates_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// The node's own checks are skipped while it is off, but etcd has lost its quorum here.
func TestNodeThatIsOffStillGetsTheClustersRefusal(t *testing.T) {
	rig.Run(t, fakes.Layout{Kubeadm: true, Masters: 3, Workers: 2}, func(t *testing.T, f *rig.Fixture) {
		f.Machine("master1").PowerOff()
		f.Machine("master2").PowerOff()
		f.Wait(5 * time.Minute)

		err := ncn.CheckSafeToDisrupt(t.Context(), f.Site.Host("master1"))

		require.Error(t, err)
	})
}

func TestJournalDoesNotMoveToANodeThatMayBeArmed(t *testing.T) {
	rig.Run(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2}, func(t *testing.T, f *rig.Fixture) {
		host := f.Site.Host("worker1")
		require.NoError(t, ncn.CheckCanTakeOver(t.Context(), host))
		f.Fail(fakes.InstallerRead.On("worker1").Times(rig.EveryCall), lifecycle.Unavailable)

		err := ncn.CheckCanTakeOver(t.Context(), host)

		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, "cannot tell whether the node keeps its disks")
	})
}

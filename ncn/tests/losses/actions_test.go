package losses_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestLossesOfAnActionNeedConsent(t *testing.T) {
	rig.RunOnKubeadmNode(t, "master3", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		var failure error = lifecycle.Denied
		losses := []ncn.Loss{{ID: "flag", Accepted: "an action cannot accept"}}
		list := func(context.Context, ncn.Task) ([]ncn.Loss, error) { return losses, failure }
		n.Site.Platform.Actions[0].Losses = list
		own := ncn.Action{Name: "own", Phase: ncn.Booted, Applies: ncn.Always, Losses: list}
		own.Do = ncn.Func(func(context.Context, ncn.Task) error { return nil })
		n.Site.Actions = []ncn.Action{own}

		// An action that cannot list its losses stops the rebuild.
		require.ErrorIs(t, n.Rebuild(), lifecycle.Denied)

		// So does a malformed loss ID.
		failure = nil
		losses[0].ID = "flag=1"
		require.ErrorIs(t, n.Rebuild(), lifecycle.Invalid)

		// A valid loss needs consent for a rebuild, but not for a reboot.
		losses[0].ID = "flag"
		ids := []string{"action:kubeadm-join/flag", "action:own/flag"}
		rig.RequireConsentError(t, n.Rebuild(), ids...)
		require.NoError(t, ncn.Reboot(t.Context(), n.Host()))
		n.RequireInService(rig.NeverReinstalled)

		// The consent still holds when the job is continued.
		n.FailJobAt("restore", n.Spec().WithConsent(rig.ConsentToLosses(n.Node, ids...)))
		require.NoError(t, n.ContinueJob())
		n.RequireInService(rig.ReinstalledOnce)
	})
}

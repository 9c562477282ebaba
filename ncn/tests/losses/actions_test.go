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
		require.ErrorIs(t, n.Rebuild(), lifecycle.Denied)

		failure = nil
		losses[0].ID = "flag=1"
		require.ErrorIs(t, n.Rebuild(), lifecycle.Invalid)

		losses[0].ID = "flag"
		ids := []string{"action:kubeadm-join/flag", "action:own/flag"}
		rig.RequireConsentError(t, n.Rebuild(), ids...)
		require.NoError(t, ncn.Reboot(t.Context(), n.Host()))
		n.RequireInService(1)

		n.FailJobAt("restore", n.Spec().WithConsent(rig.ConsentToLosses(n.Node, ids...)))
		require.NoError(t, n.ContinueJob())
		n.RequireInService(2)
	})
}

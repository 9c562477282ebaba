package ncn_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestLossesOfAnActionNeedConsent(t *testing.T) {
	runOnKubeadmNode(t, "master3", true, func(n *kubeadmNode) {
		var failure error = lifecycle.Denied
		losses := []ncn.Loss{{ID: "flag", Accepted: "an action cannot accept"}}
		list := func(context.Context, ncn.Task) ([]ncn.Loss, error) { return losses, failure }
		n.site.Platform.Actions[0].Losses = list
		own := ncn.Action{Name: "own", Phase: ncn.Booted, Applies: ncn.Always, Losses: list}
		own.Do = ncn.Func(func(context.Context, ncn.Task) error { return nil })
		n.site.Actions = []ncn.Action{own}
		require.ErrorIs(n, n.rebuild(), lifecycle.Denied)

		failure = nil
		losses[0].ID = "flag=1"
		require.ErrorIs(n, n.rebuild(), lifecycle.Invalid)

		losses[0].ID = "flag"
		ids := []string{"action:kubeadm-join/flag", "action:own/flag"}
		requireAsks(n, n.rebuild(), ids...)
		require.NoError(n, ncn.Reboot(n.Context(), n.host()))
		n.requireInService(1)

		n.failJobAt("restore", n.spec().WithConsent(accepting(n.name, ids...)))
		require.NoError(n, n.continueJob())
		n.requireInService(2)
	})
}

package rest_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestMaintenanceRebootsOnlyTheHostsThatNeedIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		patch := ncn.Func(func(context.Context, ncn.Task) error { return nil })
		cluster := fakes.NewCluster(t, fakes.Layout{Standalone: 2})
		site := cluster.Site()
		site.Actions = []ncn.Action{{Name: "patch", Phase: ncn.Drained, Applies: ncn.OnRequest, Do: patch}}
		require.NoError(t, cluster.Machine("host2").WriteFile("/run/reboot-required", fakes.File{}))
		srv := embedServer(t, cluster, site)
		srv.serveJobs(t)

		status := srv.sendAndWait(t, "POST", "/jobs", ncnRequest(`{"op": "maintain",
			"hosts": ["host1", "host2"], "actions": [{"name": "patch"}], "rebootIf": "reboot-required"}`))

		require.NoError(t, status.Err())
		require.Equal(t, []string{"host2"}, status.RebootedHosts())
	})
}

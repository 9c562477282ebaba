package api_test

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/examples/server/api"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/maintenance"
)

func TestDeferredNodeIsPreviewedShownAndContinued(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEmbeddedServer(t, fakes.Layout{Masters: 1, Workers: 4})
		e.serveJobs(t)
		e.world.Kubernetes().Cordon("ncn-w001", "alice")
		p, request := e.preview(t,
			forNodes(`{"op": "reboot", "hosts": ["ncn-w001", "ncn-w002"], "policy": {"maxUnavailable": "2"}}`))
		require.Empty(t, p.Refusal)
		require.Contains(t, p.Schedule.Deferred["ncn-w001"], "cordoned by")
		reply := e.expect(t, 400, "POST /ncn/reboot", `{"hosts": ["ncn-w001", "ncn-w002"], "dryRun": true}`)
		require.Contains(t, string(reply), "would defer 1 of 2")

		path := e.submit(t, request)
		require.Equal(t, "deferred: deferred done", e.settle(t, path))
		shown := getJSON[api.JobProgress](t, e, path)
		require.Contains(t, shown.Alternatives, "POST /lifecycle"+path+"/continue   # the same over HTTP")
		require.Equal(t, maintenance.StateFailed, maintenance.StateOf(shown.Job))

		e.world.Kubernetes().Uncordon("ncn-w001")
		e.expect(t, 200, "POST "+path+"/continue", "")
		require.Equal(t, "done: done done", e.settle(t, path))
	})
}

package rest_test

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestNodeStateShowsAFailedSoak(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newEmbeddedServer(t, fakes.Layout{Masters: 1, Workers: 3})
		srv.serveJobs(t)
		srv.await(t, http.StatusAccepted, "POST /jobs", `{"kind": "ncn", "spec": {"op": "reboot",
			"hosts": ["ncn-w001", "ncn-w002"], "policy": {"canary": 1, "waves": {"soak": "2h"}}}}`)
		time.Sleep(time.Hour)
		require.Empty(t, getJSON[ncn.NodeState](t, srv, "/nodes/ncn-w001").Problems)

		srv.cluster.Machine("ncn-w001").Reboot()
		time.Sleep(30 * time.Minute)

		problems := getJSON[ncn.NodeState](t, srv, "/nodes/ncn-w001").Problems
		require.Len(t, problems, 1)
		require.NotEmpty(t, problems[0].Soak)
		srv.await(t, http.StatusNotFound, "GET /nodes/ncn-w009", "")
	})
}

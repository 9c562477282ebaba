package main

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
)

func TestNodeWithAQuorumIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 2, Storage: 3})
		h := newRepairHandler(w, w.Kube(), w.Power())
		for _, node := range []string{"ncn-m002", "ncn-s002"} {
			reply := httptest.NewRecorder()
			h.ServeHTTP(reply, httptest.NewRequest(http.MethodPut, "/repair/"+node, nil))
			require.Equal(t, 400, reply.Code, reply.Body)
			require.True(t, w.Machine(node).IsUp())
		}
	})
}

func TestRepair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Workers: 2})
		h := newRepairHandler(w, w.Kube(), w.Power())
		for _, c := range []struct {
			method, node string
			code         int
			up           bool
		}{{"PUT", "ncn-w001", 200, false}, {"DELETE", "ncn-w001", 200, true}, {"PUT", "ncn-w009", 404, true}} {
			reply := httptest.NewRecorder()
			h.ServeHTTP(reply, httptest.NewRequest(c.method, "/repair/"+c.node, nil))
			require.Equal(t, c.code, reply.Code, reply.Body)
			require.Equal(t, c.up, w.Machine("ncn-w001").IsUp())
			node, _ := w.Kubernetes().Node("ncn-w001")
			require.Equal(t, !c.up, node.Unschedulable)
			time.Sleep(time.Hour) // the technician works
		}
	})
}

func TestRepairRefusesAStandaloneHost(t *testing.T) {
	cluster := fakes.NewCluster(t, fakes.Layout{Standalone: 1})
	s, reply := cluster.Site(), httptest.NewRecorder()
	handler := newRepairHandler(s.Inventory, s.Kube, s.Power)

	handler.ServeHTTP(reply, httptest.NewRequest(http.MethodPut, "/repair/host1", nil))

	require.Equal(t, http.StatusBadRequest, reply.Code)
	require.Empty(t, cluster.Calls())
}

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
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 2, Storage: 3})
		handler := newRepairHandler(cluster, cluster.Kube(), cluster.Power())

		for _, node := range []string{"ncn-m002", "ncn-s002"} {
			reply := httptest.NewRecorder()
			handler.ServeHTTP(reply, httptest.NewRequest(http.MethodPut, "/repair/"+node, nil))

			require.Equal(t, 400, reply.Code, reply.Body)
			require.True(t, cluster.Machine(node).IsUp())
		}
	})
}

func TestRepair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2})
		handler := newRepairHandler(cluster, cluster.Kube(), cluster.Power())
		steps := []struct {
			method, node string
			code         int
			up           bool // whether ncn-w001 is in service afterwards
		}{
			{method: "PUT", node: "ncn-w001", code: 200, up: false},
			{method: "DELETE", node: "ncn-w001", code: 200, up: true},
			{method: "PUT", node: "ncn-w009", code: 404, up: true},
		}

		for _, step := range steps {
			reply := httptest.NewRecorder()
			handler.ServeHTTP(reply, httptest.NewRequest(step.method, "/repair/"+step.node, nil))

			require.Equal(t, step.code, reply.Code, reply.Body)
			require.Equal(t, step.up, cluster.Machine("ncn-w001").IsUp())
			node, _ := cluster.Kubernetes().Node("ncn-w001")
			require.Equal(t, !step.up, node.Unschedulable)
			time.Sleep(time.Hour) // the technician works
		}
	})
}

func TestRepairRefusesAStandaloneHost(t *testing.T) {
	cluster := fakes.NewCluster(t, fakes.Layout{Standalone: 1})
	s := cluster.Site()
	reply := httptest.NewRecorder()
	handler := newRepairHandler(s.Inventory, s.Kube, s.Power)

	handler.ServeHTTP(reply, httptest.NewRequest(http.MethodPut, "/repair/host1", nil))

	require.Equal(t, http.StatusBadRequest, reply.Code)
	require.Empty(t, cluster.Calls())
}

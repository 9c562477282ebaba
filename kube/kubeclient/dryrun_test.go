package kubeclient_test

import (
	"fmt"
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

func TestAdmissionResponsesToADryRun(t *testing.T) {
	const webhook = `admission webhook "guard.example" `
	tests := []struct {
		code    int
		message string
		want    error
	}{
		{http.StatusConflict, `nodes "n1" already exists`, nil},
		{http.StatusBadRequest, webhook + "does not support dry run", nil},
		{http.StatusBadRequest, webhook + "denied the request", lifecycle.Denied},
		{http.StatusConflict, webhook + "denied the request", lifecycle.Denied},
		{http.StatusUnprocessableEntity, "ValidatingAdmissionPolicy 'guard' denied request", lifecycle.Denied},
		{http.StatusInternalServerError, `failed calling webhook "guard.example": EOF`, lifecycle.Timeout},
		{http.StatusBadGateway, "no backend", lifecycle.Timeout},
	}
	for _, tt := range tests {
		t.Run(fmt.Sprint(tt.code, " ", tt.message), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				mux := http.NewServeMux()
				mux.Handle("POST /", statusHandler(tt.code, "", tt.message, nil))
				mux.Handle("GET /", statusHandler(http.StatusNotFound, "NotFound", `nodes "n1" not found`, nil))
				server := startMemoryServer(mux, overHTTP2)
				defer server.Close()
				var s apiServer
				s.server.Store(server)

				err := kube.CheckMayReplaceNode(t.Context(), s.newClient(t), kube.NodeSnapshot{Node: "n1"})

				require.ErrorIs(t, err, tt.want)
			})
		})
	}
}

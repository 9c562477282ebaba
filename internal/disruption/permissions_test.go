package disruption_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/disruption"
)

func TestCheckPermissionsAcceptsOnlyRejectionsThatFollowAuthorization(t *testing.T) {
	tests := []struct {
		op             fakes.Op
		response, want lifecycle.Kind
	}{
		{fakes.KubeRead, lifecycle.Denied, lifecycle.Denied},
		{fakes.KubeCreateObject, lifecycle.Invalid, ""},
		{fakes.KubeCreateObject, lifecycle.Denied, lifecycle.Denied},
		{fakes.KubeCreateObject, lifecycle.NotFound, lifecycle.NotFound},
		{fakes.KubeUpdateObject, lifecycle.Conflict, ""},
		{fakes.KubeUpdateObject, lifecycle.NotFound, ""},
		{fakes.KubeUpdateObject, lifecycle.Denied, lifecycle.Denied},
	}
	for _, tt := range tests {
		t.Run(fmt.Sprint(tt.op, " returns ", tt.response), func(t *testing.T) {
			withCluster(t, func(t *testing.T, cluster testCluster) {
				cluster.Fail(tt.op.On(""), tt.response)

				err := disruption.CheckPermissions(t.Context(), cluster.Kube())

				require.Equal(t, tt.want, lifecycle.KindOf(err))
			})
		})
	}
}

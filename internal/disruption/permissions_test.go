package disruption_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/disruption"
)

func TestCheckPermissionsAcceptsOnlyRejectionsThatFollowAuthorization(t *testing.T) {
	for _, tt := range []struct {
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
	} {
		withWorld(t, func(t *testing.T, w world) {
			w.Fail(tt.op.On(""), tt.response)
			require.Equal(t, tt.want, lifecycle.KindOf(disruption.CheckPermissions(t.Context(), w.Kube())), "%v", tt)
		})
	}
}

package fakekube_test

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/version"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
)

func TestVersionIsThatOfTheRelease(t *testing.T) {
	for release, want := range map[fakes.Release][]string{
		fakes.CSM12: {"20", "v1.20.13"}, fakes.CSM16: {"24", "v1.24.17"}, fakes.CSM17: {"32", "v1.32.5"},
	} {
		h := fakekube.New(fakekube.Config{Cluster: fakes.New(fakes.Layout{Release: release, Masters: 1})})
		response := httptest.NewRecorder()
		h.ServeHTTP(response, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/version", nil))
		var info version.Info
		require.NoError(t, json.Unmarshal(response.Body.Bytes(), &info))
		require.Equal(t, want, []string{info.Minor, info.GitVersion})
	}
}

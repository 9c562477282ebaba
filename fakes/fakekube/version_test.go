package fakekube_test

import (
	"encoding/json"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/version"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
)

func TestVersionIsThatOfTheRelease(t *testing.T) {
	versions := map[fakes.Release][]string{
		fakes.CSM12: {"20", "v1.20.13"}, fakes.CSM16: {"24", "v1.24.17"}, fakes.CSM17: {"32", "v1.32.5"},
	}
	for release, want := range versions {
		t.Run(string(release), func(t *testing.T) {
			h := fakekube.New(fakekube.Config{Cluster: fakes.New(fakes.Layout{Release: release, Masters: 1})})

			response := sendRequest(h, http.MethodGet, "/version", "")

			var info version.Info
			require.NoError(t, json.Unmarshal(response.Body.Bytes(), &info))
			require.Equal(t, want, []string{info.Minor, info.GitVersion})
		})
	}
}

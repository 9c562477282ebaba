package csm_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

func TestIMS(t *testing.T) {
	const id = "18b4f77a-a03f-4bf9-b88e-862479e1082e"
	imageName := func(h http.Handler) (string, error) {
		server := httptest.NewServer(h)
		defer server.Close()
		return csm.NewServices(csm.Config{Gateway: server.URL}).IMS.ImageName(t.Context(), id)
	}
	cluster := fakes.NewCluster(t, fakes.Layout{})
	gateway := fakehttp.New(fakehttp.Config{Cluster: cluster})

	_, err := imageName(gateway)
	require.ErrorIs(t, err, lifecycle.NotFound)

	cluster.AddBootImage("boot-images/"+id, "secure-kubernetes")
	name, err := imageName(gateway)
	require.NoError(t, err)
	require.Equal(t, "secure-kubernetes", name)

	_, err = imageName(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"name":"not uploaded yet","link":null}`)
	}))
	require.ErrorIs(t, err, lifecycle.NotFound)
}

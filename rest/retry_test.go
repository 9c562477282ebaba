package rest_test

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
)

func TestIdempotencyKeyIdentifiesARequest(t *testing.T) {
	srv := newServerFixture(t, startLab(t, lab.Config{Masters: 1, Workers: 2}))
	backUp := func(node, key string) int {
		return srv.sendRequest(srv.admin, "POST", "/ncn/"+node+"/backup", "", "Idempotency-Key: "+key).code
	}
	require.Equal(t, http.StatusOK, backUp("ncn-w001", "t1"))
	srv.lab.Cluster().OnCall(func(c fakes.Call) error {
		if c.Op == fakes.Exec {
			t.Errorf("a retry runs %s on %s", c.Name, c.Host)
		}
		return nil
	}, nil)

	require.Equal(t, http.StatusOK, backUp("ncn-w001", `"t1"`), "the same key in quotes")
	require.Equal(t, http.StatusBadRequest, backUp("ncn-w002", "t1"), "another request")
	require.Equal(t, http.StatusBadRequest, backUp("ncn-w001", "../t1"), "a malformed key")
	require.Equal(t, http.StatusOK, srv.sendRequest(srv.admin, "GET", "/jobs/t1", "").code)
}

package api_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/examples/server/api"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/maintenance"
)

// A rebuild destroys the OSDs of a storage node only when the request says so, and a reboot never
// does.
func TestDestroyOSDs(t *testing.T) {
	i := newIssuer(t)
	n := fakes.NewCluster(t, fakes.Layout{Masters: 1, Storage: 4}).Site()
	h := api.New(api.Config{
		Site: n, Jobs: site.NewJobService(n, crus.Session{}, maintenance.Config{}), Authorize: i.server.Authorize,
	}).Handler()
	for _, c := range []struct {
		path, option string
		code         int
		destroys     bool
	}{
		{"/ncn/rebuild", "", 200, false},
		{"/ncn/rebuild", `,"consent":{}`, 200, false},
		{"/ncn/rebuild", `,"destroyOSDs":false`, 200, false},
		{"/ncn/rebuild", `,"destroyOSDs":true`, 200, true},
		{"/ncn/rebuild", `,"hosts":["ncn-s001","ncn-s002"],"destroyOSDs":true`, 400, false},
		{"/ncn/rebuild", `,"consent":{"ncn-s002":{"accept":{"osds":"new disks"}}}`, 400, false},
		{"/ncn/rebuild", `,"consent":{"ncn-s001":{"accept":{"osds":"new disks"}}}`, 200, true},
		{"/ncn/reboot", `,"destroyOSDs":true`, 400, false},
		{"/ncn/reboot", `,"consent":{"ncn-s001":{"accept":{"osds":"new disks"}}}`, 400, false},
	} {
		req := httptest.NewRequest(http.MethodPost, c.path,
			strings.NewReader(`{"hosts":["ncn-s001"],"dryRun":true`+c.option+`}`))
		req.Header.Set("Authorization", "Bearer "+i.adminToken(t))
		w := httptest.NewRecorder()
		h.ServeHTTP(w, req)
		require.Equal(t, c.code, w.Code, "%s", w.Body)
		require.Equal(t, c.destroys, strings.Contains(w.Body.String(), "destroys osd.0, osd.1"), "%s", w.Body)
	}
}

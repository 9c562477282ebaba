package rest_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/rest"
	"github.com/ncnkit/lifecycle/sitefile"
)

// A rebuild destroys the OSDs of a storage node only when the request says so, and a reboot never
// does.
func TestDestroyOSDs(t *testing.T) {
	idp := newIssuer(t)
	ncnSite := fakes.NewCluster(t, fakes.Layout{Masters: 1, Storage: 4}).Site()
	handler := rest.New(rest.Config{
		Site:      ncnSite,
		Jobs:      sitefile.NewJobService(ncnSite, crus.Session{}, maintenance.Config{}),
		Authorize: idp.server.Authorize,
	}).Handler()

	const (
		flag         = `,"destroyOSDs":true`
		consent      = `,"consent":{"ncn-s001":{"accept":{"osds":"new disks"}}}`
		otherConsent = `,"consent":{"ncn-s002":{"accept":{"osds":"new disks"}}}`
	)
	tests := map[string]struct {
		path, fields string
		code         int
		destroys     bool
	}{
		"default":       {path: "/ncn/rebuild", code: 200},
		"empty consent": {path: "/ncn/rebuild", fields: `,"consent":{}`, code: 200},
		"flag is false": {path: "/ncn/rebuild", fields: `,"destroyOSDs":false`, code: 200},
		"flag":          {path: "/ncn/rebuild", fields: flag, code: 200, destroys: true},
		"flag with two nodes": {
			path:   "/ncn/rebuild",
			fields: `,"hosts":["ncn-s001","ncn-s002"]` + flag,
			code:   400,
		},
		"consent for another node": {path: "/ncn/rebuild", fields: otherConsent, code: 400},
		"consent":                  {path: "/ncn/rebuild", fields: consent, code: 200, destroys: true},
		"reboot with the flag":     {path: "/ncn/reboot", fields: flag, code: 400},
		"reboot with consent":      {path: "/ncn/reboot", fields: consent, code: 400},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			body := `{"hosts":["ncn-s001"],"dryRun":true` + tt.fields + `}`
			req := httptest.NewRequest(http.MethodPost, tt.path, strings.NewReader(body))
			req.Header.Set("Authorization", "Bearer "+idp.adminToken(t))
			w := httptest.NewRecorder()

			handler.ServeHTTP(w, req)

			require.Equal(t, tt.code, w.Code, "%s", w.Body)
			require.Equal(t, tt.destroys, strings.Contains(w.Body.String(), "destroys osd.0, osd.1"), "%s", w.Body)
		})
	}
}

package bootsrv_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestKickstart(t *testing.T) {
	const n1, n2, unknown = "10.0.0.1", "10.0.0.2", "10.9.9.9"
	srv := newCoreServer(t, nil)
	tests := map[string]struct {
		from, file string
		wantStatus int
		wantBody   string
	}{
		"plain file for an unknown client": {unknown, "raw.ks", 200, "raw text"},
		"template for n1":                  {n1, "host.ks", 200, "host n1 of https://head at 10.0.0.1"},
		"template for n2":                  {n2, "host.ks", 200, "host n2 of https://head at 10.0.0.2"},
		"template that needs no node":      {unknown, "same.ks", 200, "all of https://head"},
		"file too large for the cache":     {n1, "large.ks", 200, strings.Repeat("x", 1<<20+1)},

		"template for an unknown client":       {from: unknown, file: "host.ks", wantStatus: 404},
		"source of a template":                 {from: n1, file: "host.ks.tmpl", wantStatus: 404},
		"hidden file":                          {from: n1, file: ".hidden", wantStatus: 404},
		"missing file":                         {from: n1, file: "absent.ks", wantStatus: 404},
		"broken template makes the node retry": {from: n1, file: "broken.ks", wantStatus: 503},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			w := srv.get(tt.from, "/kickstart/"+tt.file)

			require.Equal(t, tt.wantStatus, w.Code)
			if tt.wantStatus == 200 {
				require.Equal(t, tt.wantBody, w.Body.String())
			}
		})
	}
}

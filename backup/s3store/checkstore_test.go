package s3store_test

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

func TestCheckStore(t *testing.T) {
	for _, tt := range []struct {
		name string
		d    dialect
		op   string
		f    fault
		kind lifecycle.Kind
		left int
	}{
		{"good", dialect{}, "", nil, "", 0},
		{"no bucket", dialect{}, "PutObject", errorResponseFault(404, "NoSuchBucket"), lifecycle.Invalid, 0},
		{"public", dialect{policy: "public", unsigned: 200}, "", nil, lifecycle.Precondition, 0},
		{"read only", dialect{}, "PutObject", errorResponseFault(403, "AccessDenied"), lifecycle.Denied, 0},
		{"write only", dialect{}, "GetObject", errorResponseFault(403, "AccessDenied"), lifecycle.Denied, 0},
		{"no deletes", dialect{}, "DeleteObject", errorResponseFault(403, "AccessDenied"), lifecycle.Denied, 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s, srv := newStoreAndServer(t, tt.d)
			if tt.f != nil {
				srv.injectFaults(tt.op, tt.f)
			}
			err := backup.CheckStoreRoundTrip(t.Context(), s)
			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			objects, uploads := srv.countObjectsAndUploads()
			require.Equal(t, tt.left, objects+uploads)
		})
	}
}

func TestCheckStoreFindsDamage(t *testing.T) {
	s, srv := newStoreAndServer(t, dialect{})
	srv.injectFaults("PutObject", func(w http.ResponseWriter, _ *http.Request, effect func(http.ResponseWriter)) {
		effect(w)
		srv.mu.Lock()
		defer srv.mu.Unlock()
		for _, o := range srv.objects {
			o.data[0] = '?'
		}
	})
	requireKind(t, lifecycle.Unavailable, backup.CheckStoreRoundTrip(t.Context(), s))
}

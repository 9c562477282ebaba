package s3store_test

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

func TestCheckStore(t *testing.T) {
	denied := errorResponseFault(403, "AccessDenied")
	tests := []struct {
		name    string
		dialect dialect
		op      string // the operation that gets the fault
		fault   fault
		kind    lifecycle.Kind
		left    int // objects and uploads that remain
	}{
		{name: "good"},
		{name: "no bucket", op: "PutObject", fault: errorResponseFault(404, "NoSuchBucket"), kind: lifecycle.Invalid},
		{name: "public", dialect: dialect{policy: "public", unsignedStatus: 200}, kind: lifecycle.Precondition},
		{name: "read only", op: "PutObject", fault: denied, kind: lifecycle.Denied},
		{name: "write only", op: "GetObject", fault: denied, kind: lifecycle.Denied},
		{name: "no deletes", op: "DeleteObject", fault: denied, kind: lifecycle.Denied, left: 1},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			store, srv := newStoreAndServer(t, tt.dialect)
			if tt.fault != nil {
				srv.injectFaults(tt.op, tt.fault)
			}

			err := backup.CheckStoreRoundTrip(t.Context(), store)

			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			objects, uploads := srv.countObjectsAndUploads()
			require.Equal(t, tt.left, objects+uploads)
		})
	}
}

func TestCheckStoreFindsDamage(t *testing.T) {
	store, srv := newStoreAndServer(t, dialect{})
	srv.injectFaults("PutObject", func(w http.ResponseWriter, _ *http.Request, effect func(http.ResponseWriter)) {
		effect(w)
		srv.mu.Lock()
		defer srv.mu.Unlock()
		for _, o := range srv.objects {
			o.data[0] = '?'
		}
	})

	requireKind(t, lifecycle.Unavailable, backup.CheckStoreRoundTrip(t.Context(), store))
}

func TestListedObjectsAreInABucket(t *testing.T) {
	store, _ := newStoreAndServer(t, dialect{})
	_, err := backup.InitStore(t.Context(), store)
	require.NoError(t, err)

	objects, err := store.List(t.Context(), "store-id")

	require.NoError(t, err)
	require.Len(t, objects, 1)
	require.True(t, objects[0].InBucket)
}

package bootsrv_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bootsrv"
)

// disconnectingWriter is a client that closes its connection as soon as it has the answer.
type disconnectingWriter struct {
	*httptest.ResponseRecorder
	leave func()
}

func (h disconnectingWriter) Write(p []byte) (int, error) {
	defer h.leave()
	return h.ResponseRecorder.Write(p)
}

// The audit has the status of a refusal that was sent, also when the client hangs up right after it.
func TestAuditOfARefusalThatWasRead(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var seen []bootsrv.Fetch
	s := bootsrv.New(bootsrv.Config{Content: bootsrv.NewDir(t.TempDir()), Audit: func(f bootsrv.Fetch) { seen = append(seen, f) }})
	s.ServeHTTP(disconnectingWriter{httptest.NewRecorder(), cancel}, httptest.NewRequestWithContext(ctx, http.MethodGet, "/nothing", nil))
	require.NoError(t, s.Close(t.Context()))
	require.Len(t, seen, 1)
	require.Equal(t, http.StatusNotFound, seen[0].Status)
}

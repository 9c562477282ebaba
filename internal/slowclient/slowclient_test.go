package slowclient_test

import (
	"bufio"
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/slowclient"
	"github.com/ncnkit/lifecycle/internal/test/pipehttp"
)

func TestStalledResponseIsDroppedAfterTwoMinutes(t *testing.T) {
	tests := map[string]http.HandlerFunc{
		"only a header": func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) },
		"a download":    func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, 1<<20)) },
		"a flush":       func(w http.ResponseWriter, _ *http.Request) { _ = http.NewResponseController(w).Flush() },
	}

	for name, handler := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				conn, stop := pipehttp.Get(slowclient.Drop(handler), "/")
				defer stop()

				time.Sleep(2*time.Minute + time.Second)

				_, err := conn.Read(make([]byte, 1))
				require.ErrorIs(t, err, io.EOF)
			})
		})
	}
}

// slowReader reads at most 1 KiB a second.
type slowReader struct{ io.Reader }

func (r slowReader) Read(p []byte) (int, error) {
	time.Sleep(time.Second)
	return r.Reader.Read(p[:min(len(p), 1024)])
}

func TestLiveClientGetsTheWholeResponse(t *testing.T) {
	const size = 1 << 20
	tests := map[string]http.HandlerFunc{
		"a download of 17 minutes": func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, size)) },
		"events that are an hour apart": func(w http.ResponseWriter, _ *http.Request) {
			for range 4 {
				_, _ = w.Write(make([]byte, size/4))
				_ = http.NewResponseController(w).Flush()
				time.Sleep(time.Hour)
			}
		},
	}

	for name, handler := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				conn, stop := pipehttp.Get(slowclient.Drop(handler), "/")
				defer stop()

				response, err := http.ReadResponse(bufio.NewReader(slowReader{conn}), nil)
				require.NoError(t, err)
				body, err := io.ReadAll(response.Body)

				require.NoError(t, err)
				require.Len(t, body, size)
			})
		})
	}
}

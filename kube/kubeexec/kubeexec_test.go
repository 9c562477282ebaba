package kubeexec_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"k8s.io/client-go/rest"
	"k8s.io/klog/v2"
	"k8s.io/streaming/pkg/httpstream/wsstream"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
	"github.com/ncnkit/lifecycle/kube/kubeexec"
)

func execAt(ctx context.Context, t *testing.T, server http.HandlerFunc, stdout io.Writer) error {
	s := httptest.NewServer(server)
	defer s.Close()
	client := kubeexec.New(kubeclient.Config{REST: &rest.Config{Host: s.URL}})
	pod := kube.PodRef{Namespace: "shell", Name: "p1"}
	return client.Exec(ctx, pod, []string{"sh", "-c", "true"}, strings.NewReader(""), stdout, io.Discard)
}

func TestRefusalIsRetriedWithSPDYAndKeepsItsKind(t *testing.T) {
	tests := map[int]lifecycle.Kind{
		http.StatusUnauthorized:        lifecycle.Unauthenticated,
		http.StatusForbidden:           lifecycle.Denied,
		http.StatusInternalServerError: lifecycle.Internal,
	}
	for status, want := range tests {
		t.Run(http.StatusText(status), func(t *testing.T) {
			upgrades := make(chan string, 2)

			err := execAt(t.Context(), t, func(w http.ResponseWriter, r *http.Request) {
				assert.Equal(t, "/api/v1/namespaces/shell/pods/p1/exec", r.URL.Path)
				upgrades <- r.Header.Get("Upgrade")
				w.Header().Set("Content-Type", "application/json")
				w.WriteHeader(status)
				fmt.Fprintf(w, `{"apiVersion": "v1", "kind": "Status", "status": "Failure", "code": %d, "message": %q}`,
					status, "the server's reason")
			}, io.Discard)

			require.Equal(t, want, lifecycle.KindOf(err), err)
			require.ErrorContains(t, err, "the server's reason")
			require.Len(t, upgrades, 2)
			require.Equal(t, []string{"websocket", "SPDY/3.1"}, []string{<-upgrades, <-upgrades})
		})
	}
}

type failingWriter struct{}

func (failingWriter) Write([]byte) (int, error) { return 0, io.ErrClosedPipe }

// client-go logs a failed copy, which is also how it sees a canceled exec.
func TestNothingReachesTheProgramsLog(t *testing.T) {
	var log bytes.Buffer
	klog.SetSlogLogger(slog.New(slog.NewTextHandler(&log, nil)))
	defer klog.ClearLogger()

	err := execAt(t.Context(), t, func(w http.ResponseWriter, r *http.Request) {
		const stdout = 1
		conn := wsstream.NewConn(map[string]wsstream.ChannelProtocolConfig{"v5.channel.k8s.io": {
			Binary: true,
			Channels: []wsstream.ChannelType{
				wsstream.IgnoreChannel, wsstream.WriteChannel, wsstream.WriteChannel, wsstream.WriteChannel,
			},
		}})
		r = r.WithContext(klog.NewContext(r.Context(), klog.Logger{})) // the server must not log either
		_, channels, err := conn.Open(w, r)
		if assert.NoError(t, err) {
			defer conn.Close()
			fmt.Fprint(channels[stdout], "output")
		}
	}, failingWriter{})

	require.Empty(t, log.String(), "result: %v", err)
}

package bootsrv_test

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

// When the store refuses the server, the node gets 503 and not 403.
func TestServerFailuresReturn503(t *testing.T) {
	kinds := []lifecycle.Kind{
		lifecycle.Denied, lifecycle.Invalid, lifecycle.Unauthenticated, lifecycle.Unavailable,
	}
	for _, kind := range kinds {
		t.Run(string(kind), func(t *testing.T) {
			srv := newCoreServer(t, nil)
			srv.files.setError(kind)

			for _, path := range []string{"/kickstart/raw.ks", "/ztp/script", "/ignition/u1", "/ignition/bin"} {
				w := srv.get("10.0.0.1", path)
				require.Equal(t, 503, w.Code, path)
				require.Equal(t, "5", w.Header().Get("Retry-After"))
			}
		})
	}
}

func TestErrorResponsesHideInternals(t *testing.T) {
	var log bytes.Buffer
	srv := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Log = slog.New(slog.NewTextHandler(&log, nil)) })
	srv.files.setError(errors.New("open /srv/secret-path: input/output error"))

	w := srv.get("10.0.0.1", "/kickstart/raw.ks")

	require.Equal(t, 503, w.Code)
	require.NotContains(t, w.Body.String(), "secret-path")
	require.Equal(t, "no-store", w.Header().Get("Cache-Control"))

	_, after, ok := strings.Cut(w.Body.String(), "(request ")
	require.True(t, ok)
	id, _, _ := strings.Cut(after, " ")
	require.Contains(t, log.String(), "request="+id)
	require.Contains(t, log.String(), "secret-path")
}

func TestErrorBodyMatchesClientSyntax(t *testing.T) {
	hostile := "it's\x00 $(reboot)\r\nreboot\x1b[2J\u202e `x` \\ \"q\" é\xff"
	reason := bootsrv.SanitizeLine(hostile)
	require.Equal(t, "it's $(reboot) reboot [2J `x` \\ \"q\" é", reason)

	t.Run("comment", func(t *testing.T) {
		for _, e := range []bootsrv.Endpoint{bootsrv.Kickstart, bootsrv.ZTP} {
			_, text := bootsrv.FormatErrorBody(e, reason)
			require.Equal(t, "# "+reason+"\n", text)
		}
	})

	t.Run("failing script", func(t *testing.T) {
		for _, e := range []bootsrv.Endpoint{bootsrv.InstallHead, bootsrv.Installer} {
			_, text := bootsrv.FormatErrorBody(e, reason)
			quoted := "'" + strings.ReplaceAll(reason, "'", `'\''`) + "'"
			require.Equal(t, "#!/bin/sh\nprintf '%s\\n' "+quoted+" >&2\nexit 1\n", text)
		}
	})

	t.Run("JSON", func(t *testing.T) {
		for _, e := range []bootsrv.Endpoint{bootsrv.Password, bootsrv.Repo} {
			media, text := bootsrv.FormatErrorBody(e, reason)
			require.Equal(t, "application/json", media)
			require.JSONEq(t, `{"success":false,"message":"it's $(reboot) reboot [2J `+"`x`"+` \\ \"q\" é"}`, text)
		}
	})

	t.Run("plain text", func(t *testing.T) {
		_, text := bootsrv.FormatErrorBody(bootsrv.Download, reason)
		require.Equal(t, reason+"\n", text)
	})

	t.Run("long reasons are truncated", func(t *testing.T) {
		require.Less(t, len(bootsrv.SanitizeLine(strings.Repeat("é", 4000))), 600)
	})
}

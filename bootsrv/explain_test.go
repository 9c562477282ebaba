package bootsrv_test

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

func TestExplain(t *testing.T) {
	cfg := bootsrv.Config{
		Content: newLintContent(t), Nodes: newLintNodes(t), Ignition: jsonCompiler{},
		Allow: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")},
	}

	t.Run("all responses of a node", func(t *testing.T) {
		e, err := bootsrv.Explain(t.Context(), cfg, "good")

		require.NoError(t, err)
		require.Equal(t, "good", e.Node.Name)

		type line struct {
			Path, Source string
			Status       int
			Bytes        int64
		}
		var got []line
		for _, s := range e.Served {
			if s.Path != "/install/client/installer" {
				got = append(got, line{s.Path, s.Source, s.Status, s.Bytes})
			} else {
				require.Equal(t, 200, s.Status)
			}
			isFromMemory := s.Status == 200 && s.Path != "/ignition/bin"
			require.Equal(t, isFromMemory, s.ETag != "", s.Path)
		}

		require.Empty(t, cmp.Diff([]line{
			{"/ztp/script", "kickstarts/good.sh", 200, 44},
			{"/ignition/bin", "", 200, 3},
			{"/ignition/u1", "kickstarts/node.ign.tmpl", 200, 9},
			{"/kickstart/bad.ign", "kickstarts/bad.ign", 200, 3},
			{"/kickstart/bad.sh", "kickstarts/bad.sh", 200, 7},
			{"/kickstart/broken", "kickstarts/broken.tmpl", 503, 0},
			{"/kickstart/dos.ks", "kickstarts/dos.ks", 200, 3},
			{"/kickstart/good.sh", "kickstarts/good.sh", 200, 44},
			{"/kickstart/node.ign", "kickstarts/node.ign.tmpl", 200, 9},
			{"/kickstart/plain.ign", "kickstarts/plain.ign", 200, 2},
			{"/kickstart/two.ks", "kickstarts/two.ks", 200, 5},
			{"/install/head/cw-install", "install/cw-install", 404, 0},
		}, got))
	})

	t.Run("credentials in a URL are hidden", func(t *testing.T) {
		e, err := bootsrv.Explain(t.Context(), cfg, "remote")

		require.NoError(t, err)
		require.NotContains(t, fmt.Sprintf("%+v", e.Served), "hunter2")
	})

	t.Run("a refusal has its reason", func(t *testing.T) {
		e, err := bootsrv.Explain(t.Context(), cfg, "other")

		require.NoError(t, err)
		require.Equal(t, 404, e.Served[0].Status)
		require.NotEmpty(t, e.Served[0].Note)
	})

	t.Run("unknown node", func(t *testing.T) {
		_, err := bootsrv.Explain(t.Context(), cfg, "nobody")
		require.Equal(t, lifecycle.NotFound, lifecycle.KindOf(err), "%v", err)
	})

	t.Run("no nodes configured", func(t *testing.T) {
		_, err := bootsrv.Explain(t.Context(), bootsrv.Config{}, "good")
		require.Equal(t, lifecycle.Invalid, lifecycle.KindOf(err), "%v", err)
	})
}

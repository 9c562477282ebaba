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
			HasETag      bool
		}
		var got []line
		for _, s := range e.Served {
			if s.Path == "/install/client/installer" { // its size changes with the script
				require.Equal(t, 200, s.Status)
				require.NotEmpty(t, s.ETag)
				continue
			}
			got = append(got, line{s.Path, s.Source, s.Status, s.Bytes, s.ETag != ""})
		}

		const withETag, noETag = true, false // only responses from memory have one
		require.Empty(t, cmp.Diff([]line{
			{"/ztp/script", "kickstarts/good.sh", 200, 44, withETag},
			{"/ignition/bin", "", 200, 3, noETag},
			{"/ignition/u1", "kickstarts/node.ign.tmpl", 200, 9, withETag},
			{"/kickstart/bad.ign", "kickstarts/bad.ign", 200, 3, withETag},
			{"/kickstart/bad.sh", "kickstarts/bad.sh", 200, 7, withETag},
			{"/kickstart/broken", "kickstarts/broken.tmpl", 503, 0, noETag},
			{"/kickstart/dos.ks", "kickstarts/dos.ks", 200, 3, withETag},
			{"/kickstart/good.sh", "kickstarts/good.sh", 200, 44, withETag},
			{"/kickstart/node.ign", "kickstarts/node.ign.tmpl", 200, 9, withETag},
			{"/kickstart/plain.ign", "kickstarts/plain.ign", 200, 2, withETag},
			{"/kickstart/two.ks", "kickstarts/two.ks", 200, 5, withETag},
			{"/install/head/cw-install", "install/cw-install", 404, 0, noETag},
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

package bootsrv_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
)

func TestIgnition(t *testing.T) {
	srv := newCoreServer(t, nil)

	w := srv.get("10.9.9.9", "/ignition/u1")
	requireResponse(t, w, 200, "n1 is web")
	require.Equal(t, "application/vnd.coreos.ignition+json", w.Header().Get("Content-Type"))

	requireResponse(t, srv.get("10.9.9.9", "/api/v1/ignition/u2"), 200, "n2 is web")
	require.Equal(t, 404, srv.get("10.9.9.9", "/ignition/u3").Code, "a node without a config")
	require.Equal(t, 404, srv.get("10.9.9.9", "/ignition/u4").Code, "an unknown UID")
}

func TestIgnitionIsParsedOncePerContent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Limits.CacheBytes = 700 }) // one entry at most

		for range 5 {
			requireResponse(t, srv.get("10.0.0.1", "/ignition/u1"), 200, "n1 is web")
			requireResponse(t, srv.get("10.0.0.1", "/ignition/u2"), 200, "n2 is web")
		}
		require.EqualValues(t, 2, srv.compiler.calls.Load())

		srv.files.setFile("kickstarts/node.ign.tmpl", "{{.name}} bad")
		time.Sleep(2 * time.Second)
		require.Equal(t, 503, srv.get("10.0.0.1", "/ignition/u1").Code)

		srv.files.setFile("kickstarts/node.ign.tmpl", "{{.name}} good")
		time.Sleep(2 * time.Second)
		requireResponse(t, srv.get("10.0.0.1", "/ignition/u1"), 200, "n1 good")
	})
}

func TestIgnitionFailureIsCached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newCoreServer(t, nil)
		srv.files.setFile("kickstarts/node.ign.tmpl", "bad {{.name}}")

		for range 5 {
			w := srv.get("10.0.0.1", "/ignition/u1")
			require.Equal(t, 503, w.Code)
			require.Equal(t, "5", w.Header().Get("Retry-After"))
		}

		require.EqualValues(t, 1, srv.compiler.calls.Load())
	})
}

func TestIgnitionButane(t *testing.T) {
	for _, name := range []string{"a.bu", "a.butane"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv := newCoreServer(t, func(cfg *bootsrv.Config) {
					index, err := bootsrv.NewIndex([]bootsrv.Node{
						{Name: "n1", UID: "u1", Attributes: map[string]string{bootsrv.AttrIgnition: name}},
					})
					require.NoError(t, err)
					cfg.Nodes = index
				})
				srv.files.setFile("kickstarts/"+name, "text")

				requireResponse(t, srv.get("10.0.0.1", "/ignition/u1"), 200, "translated: text")
			})
		})
	}
}

// textSource is a Source that returns the same file for every URL.
type textSource struct {
	name, text string
	err        error
}

func (s *textSource) Fetch(context.Context, string, int64) (string, []byte, error) {
	return s.name, []byte(s.text), s.err
}

func TestIgnitionFromRemoteSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := &textSource{name: "a.bu.tmpl", text: "for {{.name}}"}
		srv := newCoreServer(t, func(cfg *bootsrv.Config) {
			index, err := bootsrv.NewIndex([]bootsrv.Node{
				{Name: "n1", UID: "u1", Attributes: map[string]string{bootsrv.AttrIgnition: "https://site/a.bu"}},
				{Name: "n2", UID: "u2", Attributes: map[string]string{bootsrv.AttrIgnition: "https://site/a.bu"}},
				{Name: "n3", UID: "u3", Attributes: map[string]string{bootsrv.AttrIgnition: "ftp://site/a.bu"}},
			})
			require.NoError(t, err)
			cfg.Nodes = index
			cfg.Sources = map[string]bootsrv.Source{"https": source}
		})

		requireResponse(t, srv.get("10.0.0.1", "/ignition/u1"), 200, "translated: for n1")
		requireResponse(t, srv.get("10.0.0.1", "/ignition/u2"), 200, "translated: for n2")
		require.Equal(t, 503, srv.get("10.0.0.1", "/ignition/u3").Code,
			"the node retries until an administrator fixes the URL")

		source.text = "now {{.name}}"
		time.Sleep(2 * time.Minute) // the cached config expires, as in each wait below
		requireResponse(t, srv.get("10.0.0.1", "/ignition/u1"), 200, "translated: now n1")

		// A broken config does not replace the last valid one.
		for _, text := range []string{"{{", "", "now {{.name}}"} {
			source.text = text
			time.Sleep(2 * time.Minute)
			requireResponse(t, srv.get("10.0.0.1", "/ignition/u2"), 200, "translated: now n2")
			synctest.Wait()
		}

		source.name, source.text = "a.ign", "bad"
		time.Sleep(2 * time.Minute)
		requireResponse(t, srv.get("10.0.0.1", "/ignition/u2"), 200, "translated: now n2")
		synctest.Wait()

		source.text = "good"
		time.Sleep(2 * time.Minute)
		srv.get("10.0.0.1", "/ignition/u2") // starts a fetch in the background
		synctest.Wait()
		requireResponse(t, srv.get("10.0.0.1", "/ignition/u2"), 200, "good")

		source.err = lifecycle.NotFound
		time.Sleep(2 * time.Minute)
		require.Equal(t, 404, srv.get("10.0.0.1", "/ignition/u1").Code)
	})
}

func TestIgnitionBin(t *testing.T) {
	srv := newCoreServer(t, nil)

	requireResponse(t, srv.get("10.0.0.1", "/ignition/bin"), 200, "for aarch64") // the node's architecture
	requireResponse(t, srv.get("10.0.0.2", "/ignition/bin"), 200, "for x86_64")  // the default
	requireResponse(t, srv.get("10.9.9.9", "/ignition/bin"), 200, "for x86_64")
	requireResponse(t, srv.get("10.0.0.1", "/ignition/bin?arch=amd64"), 200, "for x86_64")
	requireResponse(t, srv.get("10.9.9.9", "/ignition/bin?arch=aarm64"), 200, "for aarch64")
	require.Equal(t, 400, srv.get("10.9.9.9", "/ignition/bin?arch=../etc").Code)
}

func TestAuditNamesAConfigThatIsTooNewForTheNode(t *testing.T) {
	const ignition = "application/vnd.coreos.ignition+json"
	tests := map[string]string{
		ignition + ";version=3.3.0, */*;q=0.1":                           "3.3.0", // Ignition 2.14
		ignition + "; version=2.2.0, " + ignition + "; version=1; q=0.5": "2.2.0",
		ignition + ";version=3.4.0, */*;q=0.1":                           "",
		ignition + ";version=3.10.0, " + ignition + ";version=3.0.0":     "",
		"text/plain;version=0.4.0":                                       "",
		"*/*":                                                            "",
	}
	for accept, asked := range tests {
		t.Run(accept, func(t *testing.T) {
			var audit auditLog
			srv := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Audit = audit.recordFetch })
			srv.files.setFile("kickstarts/node.ign.tmpl", `{"ignition":{"version":"3.4.0"}}`)

			require.Equal(t, 200, srv.get("10.0.0.1", "/ignition/u1", "Accept", accept).Code)
			require.NoError(t, srv.Close(t.Context()))

			note := audit.recordedFetches()[0].Note
			if asked == "" {
				require.Empty(t, note)
				return
			}
			require.Contains(t, note, asked)
			require.Contains(t, note, "3.4.0")
		})
	}
}

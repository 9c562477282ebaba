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
	c := newCoreServer(t, nil)
	w := c.get("10.9.9.9", "/ignition/u1")
	c.requireResponse(w, 200, "n1 is web")
	require.Equal(t, "application/vnd.coreos.ignition+json", w.Header().Get("Content-Type"))
	c.requireResponse(c.get("10.9.9.9", "/api/v1/ignition/u2"), 200, "n2 is web")
	require.Equal(t, 404, c.get("10.9.9.9", "/ignition/u3").Code)
	require.Equal(t, 404, c.get("10.9.9.9", "/ignition/u4").Code)
}

func TestIgnitionIsParsedOncePerContent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Limits.CacheBytes = 700 }) // one entry at most
		for range 5 {
			c.requireResponse(c.get("10.0.0.1", "/ignition/u1"), 200, "n1 is web")
			c.requireResponse(c.get("10.0.0.1", "/ignition/u2"), 200, "n2 is web")
		}
		require.EqualValues(t, 2, c.compiler.calls.Load())
		c.files.setFile("kickstarts/node.ign.tmpl", "{{.name}} bad")
		time.Sleep(2 * time.Second)
		require.Equal(t, 503, c.get("10.0.0.1", "/ignition/u1").Code)
		c.files.setFile("kickstarts/node.ign.tmpl", "{{.name}} good")
		time.Sleep(2 * time.Second)
		c.requireResponse(c.get("10.0.0.1", "/ignition/u1"), 200, "n1 good")
	})
}

func TestIgnitionFailureIsCached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCoreServer(t, nil)
		c.files.setFile("kickstarts/node.ign.tmpl", "bad {{.name}}")
		for range 5 {
			w := c.get("10.0.0.1", "/ignition/u1")
			require.Equal(t, 503, w.Code)
			require.Equal(t, "5", w.Header().Get("Retry-After"))
		}
		require.EqualValues(t, 1, c.compiler.calls.Load())
	})
}

func TestIgnitionButane(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, name := range []string{"a.bu", "a.butane"} {
			c := newCoreServer(t, func(cfg *bootsrv.Config) {
				x, err := bootsrv.NewIndex([]bootsrv.Node{
					{Name: "n1", UID: "u1", Attributes: map[string]string{bootsrv.AttrIgnition: name}},
				})
				require.NoError(t, err)
				cfg.Nodes = x
			})
			c.files.setFile("kickstarts/"+name, "text")
			c.requireResponse(c.get("10.0.0.1", "/ignition/u1"), 200, "translated: text")
		}
	})
}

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
		c := newCoreServer(t, func(cfg *bootsrv.Config) {
			x, err := bootsrv.NewIndex([]bootsrv.Node{
				{Name: "n1", UID: "u1", Attributes: map[string]string{bootsrv.AttrIgnition: "https://site/a.bu"}},
				{Name: "n2", UID: "u2", Attributes: map[string]string{bootsrv.AttrIgnition: "https://site/a.bu"}},
				{Name: "n3", UID: "u3", Attributes: map[string]string{bootsrv.AttrIgnition: "ftp://site/a.bu"}},
			})
			require.NoError(t, err)
			cfg.Nodes, cfg.Sources = x, map[string]bootsrv.Source{"https": source}
		})
		c.requireResponse(c.get("10.0.0.1", "/ignition/u1"), 200, "translated: for n1")
		c.requireResponse(c.get("10.0.0.1", "/ignition/u2"), 200, "translated: for n2")
		require.Equal(t, 503, c.get("10.0.0.1", "/ignition/u3").Code,
			"a node waits for what an administrator has to mend")
		source.text = "now {{.name}}"
		time.Sleep(2 * time.Minute)
		c.requireResponse(c.get("10.0.0.1", "/ignition/u1"), 200, "translated: now n1")
		// what is broken does not take the place of what works
		for _, text := range []string{"{{", "", "now {{.name}}"} {
			source.text = text
			time.Sleep(2 * time.Minute)
			c.requireResponse(c.get("10.0.0.1", "/ignition/u2"), 200, "translated: now n2")
			synctest.Wait()
		}
		source.name, source.text = "a.ign", "bad"
		time.Sleep(2 * time.Minute)
		c.requireResponse(c.get("10.0.0.1", "/ignition/u2"), 200, "translated: now n2")
		synctest.Wait()
		source.text = "good"
		time.Sleep(2 * time.Minute)
		c.get("10.0.0.1", "/ignition/u2")
		synctest.Wait()
		c.requireResponse(c.get("10.0.0.1", "/ignition/u2"), 200, "good")
		source.err = lifecycle.NotFound
		time.Sleep(2 * time.Minute)
		require.Equal(t, 404, c.get("10.0.0.1", "/ignition/u1").Code)
	})
}

func TestIgnitionBin(t *testing.T) {
	c := newCoreServer(t, nil)
	c.requireResponse(c.get("10.0.0.1", "/ignition/bin"), 200, "for aarch64") // as the node is
	c.requireResponse(c.get("10.0.0.2", "/ignition/bin"), 200, "for x86_64")  // which does not say
	c.requireResponse(c.get("10.9.9.9", "/ignition/bin"), 200, "for x86_64")
	c.requireResponse(c.get("10.0.0.1", "/ignition/bin?arch=amd64"), 200, "for x86_64")
	c.requireResponse(c.get("10.9.9.9", "/ignition/bin?arch=aarm64"), 200, "for aarch64")
	require.Equal(t, 400, c.get("10.9.9.9", "/ignition/bin?arch=../etc").Code)
}

func TestAuditNamesAConfigThatIsTooNewForTheNode(t *testing.T) {
	const ignition = "application/vnd.coreos.ignition+json"
	for accept, asked := range map[string]string{
		ignition + ";version=3.3.0, */*;q=0.1":                           "3.3.0", // Ignition 2.14
		ignition + "; version=2.2.0, " + ignition + "; version=1; q=0.5": "2.2.0",
		ignition + ";version=3.4.0, */*;q=0.1":                           "",
		ignition + ";version=3.10.0, " + ignition + ";version=3.0.0":     "",
		"text/plain;version=0.4.0":                                       "",
		"*/*":                                                            "",
	} {
		var heard auditLog
		c := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Audit = heard.recordFetch })
		c.files.setFile("kickstarts/node.ign.tmpl", `{"ignition":{"version":"3.4.0"}}`)
		require.Equal(t, 200, c.get("10.0.0.1", "/ignition/u1", "Accept", accept).Code)
		require.NoError(t, c.Close(t.Context()))
		note := heard.recordedFetches()[0].Note
		if asked == "" {
			require.Empty(t, note, accept)
			continue
		}
		require.Contains(t, note, asked)
		require.Contains(t, note, "3.4.0")
	}
}

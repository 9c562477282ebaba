package bootsrv

import (
	"context"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/redact"
	"github.com/ncnkit/lifecycle/bootsrv/internal/render"
)

// Explanation lists the responses that a server would send to one node.
type Explanation struct {
	Node   *Node
	Served []Served
}

// Served is the response to one of a node's requests.
type Served struct {
	Endpoint Endpoint
	Path     string // request path, including the query
	Source   string // the file of the Content, or the URL without user, query and fragment; may be empty
	Status   int
	Media    string // Content-Type
	ETag     string // set only for a response served from memory
	Bytes    int64
	Body     []byte // set only for a response served from memory
	Note     string // the audit note, or the reason for a refusal
}

// Explain returns the responses that a server with this configuration would send to the named node:
// its ZTP script, its Ignition config and binary, each file in kickstarts/, and the installers.
// Explain ignores Config.Gate and Config.Allow. Without Config.BaseURL, .base is
// "http://localhost".
//
// Errors: Invalid for a bad configuration or one without Nodes, and the errors of Nodes and of
// listing kickstarts/.
func Explain(ctx context.Context, cfg Config, node string) (*Explanation, error) {
	if cfg.Nodes == nil {
		return nil, lifecycle.Wrap(lifecycle.Invalid.Errorf("Config.Nodes is nil: set it"), node)
	}
	s := newUnrestrictedSilentServer(cfg)
	if s.err != nil {
		return nil, lifecycle.Wrap(s.err, node)
	}

	n, err := cfg.Nodes.Find(ctx, ByName, node)
	if err != nil {
		return nil, lifecycle.Wrap(err, node)
	}
	paths, err := listNodePaths(ctx, cfg.Content, n)
	if err != nil {
		return nil, lifecycle.Wrap(err, node)
	}

	explanation := &Explanation{Node: n}
	for _, path := range paths {
		if err := ctx.Err(); err != nil {
			return nil, lifecycle.Wrap(err, node)
		}
		explanation.Served = append(explanation.Served, s.explainRequest(ctx, n, path))
	}
	return explanation, nil
}

// listNodePaths returns the paths that a node may request. content may be nil.
func listNodePaths(ctx context.Context, content Content, n *Node) ([]string, error) {
	paths := []string{"/ztp/script", "/ignition/bin"}
	if n.UID != "" {
		paths = append(paths, "/ignition/"+url.PathEscape(n.UID))
	}

	if content != nil {
		names, err := content.List(ctx, "kickstarts")
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			path := "/kickstart/" + url.PathEscape(strings.TrimSuffix(name, render.Suffix))
			if !slices.Contains(paths, path) {
				paths = append(paths, path)
			}
		}
	}

	return append(paths, "/install/head/cw-install", "/install/client/installer"), nil
}

// explainRequest returns the response to a request of n for path.
func (s *Server) explainRequest(ctx context.Context, n *Node, path string) Served {
	out := Served{Path: path, Status: http.StatusOK}
	refused := func(err error) Served {
		out.Status, out.Note = httpStatusOf(err), errorCauseText(err)
		return out
	}

	hr, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://localhost"+path, nil)
	if err != nil {
		return refused(lifecycle.Invalid.Errorf("invalid request path: %w", err))
	}
	r := &request{Request: hr, from: netip.IPv4Unspecified()}
	if len(n.Addrs) > 0 {
		r.from = n.Addrs[0].Unmap()
	}

	handle, err := routeRequest(r)
	out.Endpoint = r.endpoint
	if err != nil {
		return refused(err)
	}

	out.Source = s.sourceFileOrURL(ctx, r, n)
	rep, err := handle(s, ctx, r)
	if err != nil {
		return refused(err)
	}

	out.Media = rep.contentType
	out.Note = rep.note
	if rep.file != nil {
		out.Bytes = rep.file.Size
		_ = rep.file.Body.Close()
		return out
	}
	out.Body = rep.body.data
	out.Bytes = int64(len(rep.body.data))
	out.ETag = rep.body.etag
	return out
}

// sourceFileOrURL returns the file or URL of a response.
func (s *Server) sourceFileOrURL(ctx context.Context, r *request, n *Node) string {
	name := ""
	switch r.endpoint {
	case ZTP:
		name, _ = ztpScriptName(n)
	case Ignition:
		if name = n.Attributes[AttrIgnition]; strings.Contains(name, "://") {
			return redact.RawURL(name)
		}
		if name != "" {
			name = "kickstarts/" + name
		}
	case Kickstart:
		name = "kickstarts/" + r.name
	case InstallHead:
		name = "install/" + r.name
	}
	if name == "" || s.cfg.Content == nil {
		return name
	}

	f, isTemplate, err := openFileOrTemplate(ctx, s.cfg.Content.Open, name)
	if err != nil {
		return name
	}
	_ = f.Body.Close()
	if isTemplate {
		name += render.Suffix
	}
	return name
}

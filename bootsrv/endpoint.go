package bootsrv

import (
	"context"
	"net/http"
	"net/netip"

	"github.com/ncnkit/lifecycle"
)

// request is an HTTP request with the results of the router.
type request struct {
	*http.Request
	endpoint Endpoint
	name     string     // last part of the path, decoded once; one plain name: no slash, no NUL, not "." or ".."
	pkgType  string     // package type of a download, from the path or else the query; may be empty
	pkgArch  string     // likewise
	from     netip.Addr // the client
	node     *Node      // the client, if Config.Director has identified it
}

// reply is an endpoint's response with status 200. Exactly one of body and file is set; refusals
// are errors.
type reply struct {
	contentType string // Content-Type
	header      [][2]string
	body        *cachedBody
	file        *File // closed after the reply is written
	node        string
	note        string
}

// handler serves one endpoint. For an error, the Kind determines the status. The refusal's text has
// the syntax of the requested file. Statuses: NotFound 404, Denied 403, Unauthenticated 401,
// Invalid 400 (of the request), Unavailable, Timeout and all others 503 with Retry-After, so that a
// booting node retries.
type handler func(s *Server, ctx context.Context, r *request) (*reply, error)

// cachedBody is a small content in memory, with its headers. A cachedBody is shared, and never
// changes.
type cachedBody struct {
	data   []byte
	digest digest
	etag   string
	length string

	ignitionVersion specVersion // set only for a compiled Ignition config
}

// notConfiguredError returns the error for an endpoint that is not configured.
func notConfiguredError(what string) error {
	return lifecycle.NotFound.Errorf("this server is not configured to serve %s", what)
}

// admitThroughGate calls Config.Gate, if there is one. For an unknown node (NotFound), the gate
// gets nil. It returns any other nodeErr without calling the gate.
func (s *Server) admitThroughGate(ctx context.Context, r *request, node *Node, nodeErr error) (note string, err error) {
	if s.cfg.Gate == nil {
		return "", nil
	}
	if nodeErr != nil && lifecycle.KindOf(nodeErr) != lifecycle.NotFound {
		return "", nodeErr
	}
	return s.cfg.Gate.Admit(ctx, node, r.from, bootToken(r))
}

// identifyAndAdmit returns the requesting node, or an error if the node is unknown or not admitted.
// Callers still serve files that do not depend on the node.
func (s *Server) identifyAndAdmit(ctx context.Context, r *request) (*Node, error) {
	node, nodeErr := s.identifyNode(ctx, r)
	if _, err := s.admitThroughGate(ctx, r, node, nodeErr); err != nil {
		return nil, err
	}
	return node, nodeErr
}

// buildFileOrTemplateReply responds with a file, or with its template rendered for node. If the
// template needs a node and nodeErr is not nil, it returns nodeErr.
func (s *Server) buildFileOrTemplateReply(
	ctx context.Context, r *request, name string, node *Node, nodeErr error,
) (*reply, error) {
	rep := &reply{contentType: textContentType}
	if node != nil {
		rep.node = node.Name
	}

	f, open, err := s.getCachedOrOpenFile(ctx, name)
	switch {
	case err != nil:
		return nil, asUnavailableUnlessNotFound(err)
	case open != nil:
		rep.file = open
		return rep, nil
	case f.tmpl != nil && f.tmpl.PerNode && nodeErr != nil:
		return nil, nodeErr
	}

	rep.body, err = s.renderIfTemplate(ctx, r, f, node)
	if err != nil {
		return nil, err
	}
	return rep, nil
}

const textContentType = "text/plain; charset=utf-8"

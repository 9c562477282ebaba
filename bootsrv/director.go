package bootsrv

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/netip"

	"github.com/ncnkit/lifecycle"
)

// Director decides what each node boots, as package ncn/netboot does. A Director serves the paths
// below /boot, and decides who may use the other endpoints. The server applies Config.Allow,
// Config.Proxies and its limits first. A Director is safe for concurrent use, and may do I/O.
type Director interface {
	// Respond returns the text for a request below /boot. The kind of an error selects the status:
	// NotFound 404, Denied 403, Invalid 400, and 503 for a failure. With a 4xx status, the client
	// also receives the error's text. An error that wraps [ErrRetryLater] is a 503 that is not
	// logged.
	Respond(ctx context.Context, r BootRequest) (body []byte, node string, err error)
	// Identify returns the node for which templates are rendered, or a Denied error if the client
	// may not fetch anything now. Config.Gate is called after Identify.
	Identify(ctx context.Context, from netip.Addr) (*Node, error)
}

// ErrRetryLater tells the client of a [Director] to repeat its request.
var ErrRetryLater error = &httpError{status: http.StatusServiceUnavailable, reason: "not decided yet: ask again"}

// BootRequest is a request below /boot.
type BootRequest struct {
	Method string     // GET or POST
	Path   string     // one or two plain names below /boot/, such as "ipxe"
	From   netip.Addr // the original client, even behind trusted proxies
	Body   []byte     // at most 64 KiB
}

const maxBootRequestBytes = 64 << 10

// handleBoot serves the paths below /boot.
func (s *Server) handleBoot(ctx context.Context, r *request) (*reply, error) {
	if s.cfg.Director == nil {
		return nil, notConfiguredError("installations")
	}

	sent, err := io.ReadAll(io.LimitReader(r.Body, maxBootRequestBytes+1))
	if err != nil {
		return nil, ErrRetryLater
	}
	if len(sent) > maxBootRequestBytes {
		return nil, lifecycle.Invalid.Errorf("the request exceeds the size limit of %d bytes", maxBootRequestBytes)
	}

	req := BootRequest{Method: r.Method, Path: r.name, From: r.from, Body: sent}
	body, node, err := s.cfg.Director.Respond(ctx, req)
	if err != nil {
		return nil, err
	}
	return &reply{contentType: textContentType, body: newCachedBody(body), node: node}, nil
}

// identifyThroughDirector sets the node of a request, if a Director decides about its endpoint.
func (s *Server) identifyThroughDirector(r *request) (err error) {
	if s.cfg.Director != nil && r.endpoint != Boot {
		r.node, err = s.cfg.Director.Identify(r.Context(), r.from)
	}
	return err
}

// Render returns the response to a node's request for /kickstart/{name}: the file, or its rendered
// template. Render reads the Content again at each call, and ignores all client restrictions. The
// caller closes the File's Body.
//
// Errors: Invalid for a bad configuration or one without Content, NotFound, Precondition for a
// template that fails, and those of the Content.
func Render(ctx context.Context, cfg Config, node *Node, name string) (*File, error) {
	s := newUnrestrictedSilentServer(cfg)
	if s.err != nil {
		return nil, lifecycle.Wrap(s.err, "")
	}
	if cfg.Content == nil || node == nil {
		return nil, lifecycle.Invalid.Errorf("Config.Content or the node is nil: set both")
	}
	if err := checkKickstartName(name); err != nil {
		return nil, lifecycle.Wrap(err, "")
	}

	f, open, err := s.getCachedOrOpenFile(ctx, "kickstarts/"+name)
	if err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	if open != nil {
		return open, nil
	}

	text, err := s.renderIfTemplate(ctx, newSimulatedNodeRequest(ctx, node), f, node)
	if err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	return &File{Body: memoryBody{bytes.NewReader(text.data)}, Size: int64(len(text.data)), Version: f.version}, nil
}

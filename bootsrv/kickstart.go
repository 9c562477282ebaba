package bootsrv

import (
	"context"
	"strings"

	"github.com/ncnkit/lifecycle"
)

const textContentType = "text/plain; charset=utf-8"

// handleKickstart answers GET /kickstart/{name} with a file of kickstarts/, or with a template rendered for the requesting node.
func (s *Server) handleKickstart(ctx context.Context, r *request) (*reply, error) {
	if s.cfg.Content == nil {
		return nil, notConfiguredError("files")
	}
	if strings.HasPrefix(r.name, ".") || strings.HasSuffix(r.name, templateSuffix) {
		return nil, lifecycle.Errorf(lifecycle.NotFound, "", "", "%q is not a kickstart file: request the name without a leading dot and without the suffix %s", r.name, templateSuffix)
	}
	node, nodeErr := s.identifyNode(ctx, r)
	note, err := s.checkGate(ctx, r, node, nodeErr)
	if err != nil {
		return nil, err
	}
	p, err := s.buildTextReply(ctx, r, "kickstarts/"+r.name, node, nodeErr)
	if err != nil {
		return nil, err
	}
	p.note = note
	return p, nil
}

// buildTextReply answers with a file, or with its template rendered for node. If the template needs a node and nodeErr is not nil, text
// returns nodeErr.
func (s *Server) buildTextReply(ctx context.Context, r *request, name string, node *Node, nodeErr error) (*reply, error) {
	p := &reply{contentType: textContentType}
	if node != nil {
		p.node = node.Name
	}
	f, open, err := s.getFile(ctx, name)
	switch {
	case err != nil:
		return nil, asUnavailable(err)
	case open != nil:
		p.file = open
		return p, nil
	case f.tmpl != nil && f.tmpl.perNode && nodeErr != nil:
		return nil, nodeErr
	}
	if p.body, err = s.renderFile(ctx, r, f, node); err != nil {
		return nil, err
	}
	return p, nil
}

// checkGate calls Config.Gate, if there is one. For an unknown node (NotFound), the gate gets nil. admit returns any other nodeErr
// without calling the gate.
func (s *Server) checkGate(ctx context.Context, r *request, node *Node, nodeErr error) (note string, err error) {
	if s.cfg.Gate == nil {
		return "", nil
	}
	if nodeErr != nil && lifecycle.KindOf(nodeErr) != lifecycle.NotFound {
		return "", nodeErr
	}
	return s.cfg.Gate.Admit(ctx, node, r.from, bootToken(r))
}

// notConfiguredError returns the error for an endpoint that is not configured.
func notConfiguredError(what string) error {
	return lifecycle.Errorf(lifecycle.NotFound, "", "", "this server is not configured to serve %s", what)
}

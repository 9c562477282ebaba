package bootsrv

import (
	"context"

	"github.com/ncnkit/lifecycle"
)

const scriptContentType = "text/x-shellscript; charset=utf-8"

// handleInstallHead answers GET /install/head/{scyld-install,cw-install}, the old and the new name of one script. If install/ has
// only one of the two files, that file is served under both names.
func (s *Server) handleInstallHead(ctx context.Context, r *request) (*reply, error) {
	if s.cfg.Content == nil {
		return nil, notConfiguredError("files")
	}
	other := "scyld-install"
	if r.name == other {
		other = "cw-install"
	}
	node, nodeErr := s.identifyAndAdmit(ctx, r)
	p, err := s.buildTextReply(ctx, r, "install/"+r.name, node, nodeErr)
	if lifecycle.KindOf(err) == lifecycle.NotFound {
		var err2 error
		if p, err2 = s.buildTextReply(ctx, r, "install/"+other, node, nodeErr); lifecycle.KindOf(err2) != lifecycle.NotFound {
			err = err2
		}
	}
	if err != nil {
		return nil, err
	}
	p.contentType = scriptContentType
	return p, nil
}

// identifyAndAdmit returns the requesting node, or an error if the node is unknown or not admitted. Callers still serve files that do
// not depend on the node.
func (s *Server) identifyAndAdmit(ctx context.Context, r *request) (*Node, error) {
	node, nodeErr := s.identifyNode(ctx, r)
	if _, err := s.checkGate(ctx, r, node, nodeErr); err != nil {
		return nil, err
	}
	return node, nodeErr
}

package bootsrv

import (
	"context"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/render"
)

// handleKickstart responds to GET /kickstart/{name} with a file of kickstarts/, or with a template
// rendered for the requesting node.
func (s *Server) handleKickstart(ctx context.Context, r *request) (*reply, error) {
	if s.cfg.Content == nil {
		return nil, notConfiguredError("files")
	}
	if err := checkKickstartName(r.name); err != nil {
		return nil, err
	}

	node, nodeErr := s.identifyNode(ctx, r)
	note, err := s.admitThroughGate(ctx, r, node, nodeErr)
	if err != nil {
		return nil, err
	}

	rep, err := s.buildFileOrTemplateReply(ctx, r, "kickstarts/"+r.name, node, nodeErr)
	if err != nil {
		return nil, err
	}
	rep.note = note
	return rep, nil
}

func checkKickstartName(name string) error {
	if strings.HasPrefix(name, ".") || strings.Contains(name, "/") || strings.HasSuffix(name, render.Suffix) {
		return lifecycle.NotFound.Errorf("%q is not a kickstart file: request the name without a leading dot "+
			"and without the suffix %s", name, render.Suffix)
	}
	return nil
}

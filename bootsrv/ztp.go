package bootsrv

import (
	"context"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// handleZTP responds to GET /ztp/script with the script in the attribute _boot_config of the
// requesting node.
func (s *Server) handleZTP(ctx context.Context, r *request) (*reply, error) {
	if s.cfg.Content == nil || s.cfg.Nodes == nil {
		return nil, notConfiguredError("ZTP scripts")
	}

	node, nodeErr := s.identifyNode(ctx, r)
	note, err := s.admitThroughGate(ctx, r, node, nodeErr)
	if err != nil {
		return nil, err
	}
	if nodeErr != nil {
		return nil, nodeErr
	}

	name, err := ztpScriptName(node)
	if err != nil {
		return nil, err
	}
	rep, err := s.buildFileOrTemplateReply(ctx, r, name, node, nil)
	if err != nil {
		return nil, err
	}
	rep.note = note
	return rep, nil
}

// ztpScriptName returns the name of the node's ZTP script, or NotFound.
func ztpScriptName(node *Node) (string, error) {
	script, ok := strings.CutPrefix(node.Attributes[AttrBootConfig], "ztp:")
	if !ok || script == "" {
		return "", lifecycle.NotFound.Errorf("%s does not boot by ZTP: set its attribute %s to ztp:<script>",
			node.Name, AttrBootConfig)
	}
	return "kickstarts/" + script, nil
}

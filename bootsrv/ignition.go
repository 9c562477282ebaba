package bootsrv

import (
	"context"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/nodekey"
)

const ignitionMediaType = "application/vnd.coreos.ignition+json"

// handleIgnition responds to GET /ignition/{uid} with the config of the node with that UID. The
// node's attribute _ignition names a file of kickstarts/ or a URL. An invalid config is not served;
// the node retries until the config is corrected.
func (s *Server) handleIgnition(ctx context.Context, r *request) (*reply, error) {
	if s.cfg.Nodes == nil || s.cfg.Ignition == nil {
		return nil, notConfiguredError("Ignition configs")
	}

	node, nodeErr := s.cfg.Nodes.Find(ctx, ByUID, r.name)
	if r.node != nil && nodeErr == nil {
		if node.Name != r.node.Name {
			return nil, lifecycle.Denied.Errorf("the UID belongs to another node: request that of %s", r.node.Name)
		}
		node = r.node
	}

	note, err := s.admitThroughGate(ctx, r, node, nodeErr)
	if err != nil {
		return nil, err
	}
	if nodeErr != nil {
		return nil, nodeErr
	}

	body, staleNote, err := s.buildIgnitionConfig(ctx, r, node)
	if err != nil {
		return nil, err
	}

	for _, more := range []string{staleNote, describeVersionMismatch(r.Header.Get("Accept"), body.ignitionVersion)} {
		if more != "" {
			note = strings.TrimPrefix(note+"; "+more, "; ")
		}
	}
	return &reply{contentType: ignitionMediaType, body: body, node: node.Name, note: note}, nil
}

// buildIgnitionConfig returns the Ignition config of node, and a note if the config is outdated
// because its source fails.
func (s *Server) buildIgnitionConfig(
	ctx context.Context, r *request, node *Node,
) (body *cachedBody, note string, err error) {
	f, note, err := s.loadIgnitionSource(ctx, node)
	if err != nil {
		return nil, "", err
	}
	body, err = s.compileIgnitionConfig(ctx, r, f, node)
	return body, note, err
}

// loadIgnitionSource returns the file or template of node's Ignition config, and a note if the file
// is outdated because its source fails.
func (s *Server) loadIgnitionSource(ctx context.Context, node *Node) (f *cachedFile, note string, err error) {
	from := node.Attributes[AttrIgnition]
	switch {
	case from == "":
		return nil, "", lifecycle.NotFound.Errorf("%s has no Ignition config: set its attribute %s",
			node.Name, AttrIgnition)
	case strings.Contains(from, "://"):
		f, note, err = s.remote.getOrFetch(ctx, from)
	default:
		f, err = s.loadLocalIgnitionFile(ctx, from)
	}
	return f, note, asUnavailableUnlessNotFound(err)
}

// validateRemoteIgnition returns an error for an invalid remote config, so that the last valid one
// stays in use. Templates are not checked.
func (s *Server) validateRemoteIgnition(f *cachedFile) error {
	if f.raw == nil {
		return nil
	}
	_, err := s.runIgnitionCompiler(s.cfg.Ignition, f.name, f.raw)
	return err
}

func (s *Server) loadLocalIgnitionFile(ctx context.Context, name string) (*cachedFile, error) {
	if s.cfg.Content == nil {
		return nil, notConfiguredError("files")
	}

	maxBytes := s.cfg.Limits.RenderBytes
	f, err := s.getCachedFile(ctx, "kickstarts/"+name, maxBytes)
	if err != nil {
		return f, err
	}
	if f == nil {
		return nil, lifecycle.Precondition.Errorf(
			"the Ignition config %s exceeds %d bytes: reduce its size (in Go, see Limits.RenderBytes)", name, maxBytes)
	}
	return f, nil
}

// handleIgnitionBinary responds to GET /ignition/bin with the Ignition binary for ?arch=, or else
// for the architecture of the requesting node.
func (s *Server) handleIgnitionBinary(ctx context.Context, r *request) (*reply, error) {
	if s.cfg.Content == nil {
		return nil, notConfiguredError("files")
	}

	rep := &reply{contentType: "application/octet-stream"}
	requested := r.URL.Query().Get("arch")
	arch, ok := nodekey.NormalizeArch(requested)
	if !ok {
		return nil, lifecycle.Invalid.Errorf("unknown architecture %.80q: use x86_64 or aarch64", requested)
	}
	if arch == "" {
		node, err := s.identifyNode(ctx, r)
		if err != nil && lifecycle.KindOf(err) != lifecycle.NotFound {
			return nil, err // guessing would give a node the wrong binary
		}
		if node != nil {
			rep.node = node.Name
			arch = node.Arch
		}
	}
	if arch == "" {
		arch = "x86_64"
	}

	f, err := s.openFileOnceSettled(ctx, "ignition/"+arch+"/ignition")
	if err != nil {
		return nil, asUnavailableUnlessNotFound(err)
	}
	rep.file = f
	return rep, nil
}

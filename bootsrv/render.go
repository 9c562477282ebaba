package bootsrv

import (
	"bytes"
	"context"
	"crypto/sha256"
	"os"
	"path"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/render"
)

// renderResult is a file that was rendered or compiled for a node, or the error.
type renderResult struct {
	cachedBody
	err     error
	expires time.Time // set if the result depends on local files, which are not part of its key
}

func (r *renderResult) hasExpired() bool { return !r.expires.IsZero() && time.Now().After(r.expires) }

// renderIfTemplate returns f, rendered for node if f is a template. node is nil for an unknown
// client.
func (s *Server) renderIfTemplate(ctx context.Context, r *request, f *cachedFile, node *Node) (*cachedBody, error) {
	if f.raw != nil {
		return f.raw, nil
	}
	return s.getCachedOrRender(ctx, r, f, node, renderedKind)
}

// compileIgnitionConfig returns the valid Ignition config that f makes for node.
func (s *Server) compileIgnitionConfig(
	ctx context.Context, r *request, f *cachedFile, node *Node,
) (*cachedBody, error) {
	return s.getCachedOrRender(ctx, r, f, node, compiledKind)
}

func (s *Server) getCachedOrRender(
	ctx context.Context, r *request, f *cachedFile, node *Node, kind cacheKind,
) (*cachedBody, error) {
	key := cacheKey{kind: kind, name: f.key, version: f.version}
	if f.tmpl != nil {
		if f.tmpl.PerNode {
			key.node = node
		}
		if f.tmpl.PerAddr {
			key.addr = r.from
		}
		if f.tmpl.PerBase {
			base, err := s.resolveBaseURL(r)
			if err != nil {
				return nil, err
			}
			key.base = base
		}
	}

	if cached, _ := s.cache.Get(key).(*renderResult); cached != nil && !cached.hasExpired() {
		return &cached.cachedBody, cached.err
	}

	missing := key // a copy, so that a hit allocates nothing
	value, err := s.flights.Do(ctx, key, func(ctx context.Context) (any, error) {
		return s.renderAndCache(ctx, &missing, f, node), nil
	})
	if err != nil {
		return nil, err
	}
	result := value.(*renderResult)
	return &result.cachedBody, result.err
}

// renderAndCache renders and compiles f, and caches the result. Precondition errors are cached too,
// because only a change of the file or node can remove them. Otherwise, thousands of retrying nodes
// could overload the server.
func (s *Server) renderAndCache(ctx context.Context, key *cacheKey, f *cachedFile, node *Node) *renderResult {
	var err error
	body := f.raw
	if f.tmpl != nil {
		v := render.Vars{Base: key.base, Limit: s.cfg.Limits.RenderBytes}
		if key.addr.IsValid() {
			v.Addr = key.addr.String()
		}
		body, err = s.renderTemplate(f.tmpl, node, v)
	}

	var expires time.Time
	if err == nil && key.kind == compiledKind {
		body, expires, err = s.compileWithLocalFiles(ctx, f, body)
	}
	if err != nil {
		result := &renderResult{err: err, expires: expires}
		if lifecycle.KindOf(err) == lifecycle.Precondition {
			s.cache.Put(*key, result, 0)
		}
		return result
	}

	result := &renderResult{cachedBody: *body, expires: expires}
	if key.kind == compiledKind {
		result.ignitionVersion = specVersionOf(body.data)
	}
	s.cache.Put(*key, result, int64(len(body.data)))
	return result
}

// renderTemplate renders t into a reused buffer, and returns a copy of the exact size.
func (s *Server) renderTemplate(t *render.Template, node *Node, v render.Vars) (*cachedBody, error) {
	scratch, _ := s.scratch.Get().(*[]byte)
	if scratch == nil {
		scratch = new([]byte)
	}
	defer s.scratch.Put(scratch)

	data, err := t.Render((*scratch)[:0], toTemplateNode(node), v)
	if err != nil {
		return nil, err
	}
	if cap(data) <= maxCachedFileBytes {
		*scratch = data
	}
	return newCachedBody(bytes.Clone(data)), nil
}

// toTemplateNode returns the fields of n that templates can use, or nil for an unknown client.
func toTemplateNode(n *Node) *render.Node {
	if n == nil {
		return nil
	}
	return &render.Node{
		Name: n.Name, UID: n.UID, UUID: n.UUID, Serial: n.Serial, Arch: n.Arch, MACs: n.MACs, Attributes: n.Attributes,
	}
}

// compileWithLocalFiles compiles a config of f. If the config includes local files, the result is
// valid only until expires.
func (s *Server) compileWithLocalFiles(
	ctx context.Context, f *cachedFile, config *cachedBody,
) (compiled *cachedBody, expires time.Time, err error) {
	compiler, tempDir, err := s.prepareCompiler(ctx, f, config.data)
	defer func() { _ = os.RemoveAll(tempDir) }()
	if err != nil {
		return nil, time.Now().Add(revalidateInterval), lifecycle.Precondition.Errorf("%s: %w", f.name, err)
	}

	compiled, err = s.runIgnitionCompiler(compiler, f.name, config)
	if tempDir != "" {
		expires = time.Now().Add(revalidateInterval)
	}
	return compiled, expires, err
}

// runIgnitionCompiler compiles body to an Ignition config. Contents that are known to be valid are
// not parsed again, because parsing takes a millisecond.
func (s *Server) runIgnitionCompiler(compiler Compiler, name string, body *cachedBody) (*cachedBody, error) {
	id := sha256.Sum256(append(body.digest[:len(body.digest):len(body.digest)], path.Ext(name)...))
	if s.validDigests.contains(id) {
		return body, nil
	}

	data, err := compiler.Compile(name, body.data)
	switch {
	case err != nil:
		return nil, lifecycle.Precondition.Errorf("%s: %w", name, err)
	case int64(len(data)) > s.cfg.Limits.RenderBytes:
		return nil, lifecycle.Precondition.Errorf(
			"the output of %s exceeds %d bytes: reduce its size (in Go, see Limits.RenderBytes)",
			name, s.cfg.Limits.RenderBytes)
	case !bytes.Equal(data, body.data):
		return newCachedBody(data), nil // a translation, which must be made again each time
	}

	s.validDigests.add(id)
	return body, nil
}

// digestSet records the digests of valid contents for longer than the cache keeps the contents,
// because parsing is the most expensive part of a request. A digestSet holds at most 2*size
// digests. When the newer half is full, the older half is removed. A digestSet is safe for
// concurrent use.
type digestSet struct {
	size int

	mu          sync.Mutex
	recent, old map[digest]struct{}
}

type digest [32]byte

func (s *digestSet) contains(d digest) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	if _, ok := s.recent[d]; ok {
		return true
	}
	_, ok := s.old[d]
	if ok {
		s.addLocked(d)
	}
	return ok
}

func (s *digestSet) add(d digest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.addLocked(d)
}

func (s *digestSet) addLocked(d digest) {
	if s.recent == nil || len(s.recent) >= s.size {
		s.recent, s.old = map[digest]struct{}{}, s.recent
	}
	s.recent[d] = struct{}{}
}

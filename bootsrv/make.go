package bootsrv

import (
	"bytes"
	"context"
	"crypto/sha256"
	"path"

	"github.com/ncnkit/lifecycle"
)

// renderResult is a file that was rendered or compiled for a node, or the error.
type renderResult struct {
	cachedBody
	err error
}

// renderFile returns f, rendered for node if f is a template. node is nil for an unknown client.
func (s *Server) renderFile(ctx context.Context, r *request, f *cachedFile, node *Node) (*cachedBody, error) {
	if f.raw != nil {
		return f.raw, nil
	}
	return s.getOrRender(ctx, r, f, node, renderedKind)
}

// compileFile returns the valid Ignition config that f makes for node.
func (s *Server) compileFile(ctx context.Context, r *request, f *cachedFile, node *Node) (*cachedBody, error) {
	return s.getOrRender(ctx, r, f, node, compiledKind)
}

func (s *Server) getOrRender(ctx context.Context, r *request, f *cachedFile, node *Node, kind cacheKind) (*cachedBody, error) {
	key := cacheKey{kind: kind, name: f.key, version: f.version}
	if f.tmpl != nil {
		if f.tmpl.perNode && node != nil {
			key.node = node
		}
		if f.tmpl.perAddr {
			key.addr = r.from
		}
		if f.tmpl.perBase {
			var err error
			if key.base, err = s.resolveBaseURL(r); err != nil {
				return nil, err
			}
		}
	}
	if have, _ := s.cache.Get(key).(*renderResult); have != nil {
		return &have.cachedBody, have.err
	}
	missing := key // a copy, so that a hit allocates nothing
	value, err := s.flights.Do(ctx, key, func(context.Context) (any, error) {
		return s.renderAndCache(&missing, f, node), nil
	})
	if err != nil {
		return nil, err
	}
	m := value.(*renderResult)
	return &m.cachedBody, m.err
}

// renderAndCache renders and compiles f, and caches the result. Precondition errors are cached too, because only a change of the file or
// node can remove them. Otherwise, thousands of retrying nodes could overload the server.
func (s *Server) renderAndCache(key *cacheKey, f *cachedFile, node *Node) *renderResult {
	b, err := f.raw, error(nil)
	if f.tmpl != nil {
		v := vars{base: key.base, limit: s.cfg.Limits.RenderBytes}
		if key.addr.IsValid() {
			v.addr = key.addr.String()
		}
		b, err = s.renderTemplate(f.tmpl, node, v)
	}
	if err == nil && key.kind == compiledKind {
		b, err = s.compileIgnition(f.name, b)
	}
	if err != nil {
		m := &renderResult{err: err}
		if lifecycle.KindOf(err) == lifecycle.Precondition {
			s.cache.Put(*key, m, 0)
		}
		return m
	}
	m := &renderResult{cachedBody: *b}
	s.cache.Put(*key, m, int64(len(b.data)))
	return m
}

// renderTemplate renders t into a reused buffer, and returns a copy of the exact size.
func (s *Server) renderTemplate(t *template, node *Node, v vars) (*cachedBody, error) {
	scratch, _ := s.scratch.Get().(*[]byte)
	if scratch == nil {
		scratch = new([]byte)
	}
	defer s.scratch.Put(scratch)
	data, err := t.render((*scratch)[:0], node, v)
	if err != nil {
		return nil, err
	}
	if cap(data) <= maxCachedFileBytes {
		*scratch = data
	}
	return newCachedBody(bytes.Clone(data)), nil
}

// compileIgnition compiles b to an Ignition config. Contents that are known to be valid are not parsed again, because parsing takes a
// millisecond.
func (s *Server) compileIgnition(name string, b *cachedBody) (*cachedBody, error) {
	id := sha256.Sum256(append(b.digest[:len(b.digest):len(b.digest)], path.Ext(name)...))
	if s.validDigests.contains(id) {
		return b, nil
	}
	data, err := s.cfg.Ignition.Compile(name, b.data)
	switch {
	case err != nil:
		return nil, lifecycle.Errorf(lifecycle.Precondition, "", "", "%s: %w", name, err)
	case int64(len(data)) > s.cfg.Limits.RenderBytes:
		return nil, lifecycle.Errorf(lifecycle.Precondition, "", "", "%s makes more than %d bytes: make it shorter, or raise Limits.RenderBytes",
			name, s.cfg.Limits.RenderBytes)
	case !bytes.Equal(data, b.data):
		return newCachedBody(data), nil // a translation, which must be made again each time
	}
	s.validDigests.add(id)
	return b, nil
}

package bootsrv

import (
	"bytes"
	"context"
	"crypto/sha256"
	"path"

	"github.com/ncnkit/lifecycle"
)

// made is a file that was rendered or compiled for a node, or the error.
type made struct {
	body
	err error
}

// rendered returns f, rendered for node if f is a template. node is nil for an unknown client.
func (s *Server) rendered(ctx context.Context, r *request, f *smallFile, node *Node) (*body, error) {
	if f.raw != nil {
		return f.raw, nil
	}
	return s.made(ctx, r, f, node, renderedOf)
}

// compiled returns the valid Ignition config that f makes for node.
func (s *Server) compiled(ctx context.Context, r *request, f *smallFile, node *Node) (*body, error) {
	return s.made(ctx, r, f, node, compiledOf)
}

func (s *Server) made(ctx context.Context, r *request, f *smallFile, node *Node, kind cacheKind) (*body, error) {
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
			if key.base, err = s.base(r); err != nil {
				return nil, err
			}
		}
	}
	if have, _ := s.cache.Get(key).(*made); have != nil {
		return &have.body, have.err
	}
	missing := key // a copy, so that a hit allocates nothing
	value, err := s.flights.Do(ctx, key, func(context.Context) (any, error) {
		return s.make(&missing, f, node), nil
	})
	if err != nil {
		return nil, err
	}
	m := value.(*made)
	return &m.body, m.err
}

// make renders and compiles f, and caches the result. Precondition errors are cached too, because only a change of the file or
// node can remove them. Otherwise, thousands of retrying nodes could overload the server.
func (s *Server) make(key *cacheKey, f *smallFile, node *Node) *made {
	b, err := f.raw, error(nil)
	if f.tmpl != nil {
		v := vars{base: key.base, limit: s.cfg.Limits.RenderBytes}
		if key.addr.IsValid() {
			v.addr = key.addr.String()
		}
		b, err = s.render(f.tmpl, node, v)
	}
	if err == nil && key.kind == compiledOf {
		b, err = s.compile(f.name, b)
	}
	if err != nil {
		m := &made{err: err}
		if lifecycle.KindOf(err) == lifecycle.Precondition {
			s.cache.Put(*key, m, 0)
		}
		return m
	}
	m := &made{body: *b}
	s.cache.Put(*key, m, int64(len(b.data)))
	return m
}

// render renders t into a reused buffer, and returns a copy of the exact size.
func (s *Server) render(t *template, node *Node, v vars) (*body, error) {
	scratch, _ := s.scratch.Get().(*[]byte)
	if scratch == nil {
		scratch = new([]byte)
	}
	defer s.scratch.Put(scratch)
	data, err := t.render((*scratch)[:0], node, v)
	if err != nil {
		return nil, err
	}
	if cap(data) <= maxSmall {
		*scratch = data
	}
	return newBody(bytes.Clone(data)), nil
}

// compile compiles b to an Ignition config. Contents that are known to be valid are not parsed again, because parsing takes a
// millisecond.
func (s *Server) compile(name string, b *body) (*body, error) {
	id := sha256.Sum256(append(b.digest[:len(b.digest):len(b.digest)], path.Ext(name)...))
	if s.valid.has(id) {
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
		return newBody(data), nil // a translation, which must be made again each time
	}
	s.valid.add(id)
	return b, nil
}

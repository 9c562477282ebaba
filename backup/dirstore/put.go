package dirstore

import (
	"context"
	"errors"
	"io"
	"os"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/atomicfile"
)

const tempDir = ".tmp" // no key begins with a dot

// Put stores the data of r under key. The object is written to a temporary file, synced, and linked
// to its name, which fails if the name exists. Temporary files that are left after a crash are
// removed after a day.
func (s *dirStore) Put(ctx context.Context, key string, r io.Reader) error {
	return lifecycle.Wrap(s.classifyError(s.putObject(ctx, key, r)), "")
}

func (s *dirStore) putObject(ctx context.Context, key string, r io.Reader) error {
	if err := s.validateKey(key); err != nil {
		return err
	}

	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return err
	}
	root, err := os.OpenRoot(s.dir)
	if err != nil {
		return err
	}
	defer root.Close()

	err = atomicfile.Create(root, key, tempDir+"/", 0o600, func(f *os.File) error {
		_, err := io.Copy(s.wrapFile(f), &contextReader{ctx, r})
		return err
	})
	switch {
	case errors.Is(err, atomicfile.ErrExists):
		return lifecycle.Conflict.Errorf("the object %s exists, and objects are never replaced: use another key", key)
	case errors.Is(err, atomicfile.ErrParentIsFile):
		return lifecycle.Conflict.Errorf("a parent of the key %s is an object: use another key", key)
	}
	return err
}

// contextReader reads the caller's data, and keeps the caller's errors apart from those of the
// disk.
type contextReader struct {
	ctx context.Context
	r   io.Reader
}

func (in *contextReader) Read(p []byte) (int, error) {
	err := in.ctx.Err()
	n := 0
	if err == nil {
		n, err = in.r.Read(p)
	}
	if err != nil && err != io.EOF {
		err = lifecycle.KindOf(err).Errorf("nothing was stored: %w", err)
	}
	return n, err
}

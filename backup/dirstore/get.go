package dirstore

import (
	"context"
	"io"
	"os"

	"github.com/ncnkit/lifecycle"
)

// Get opens the object under key.
func (s *dirStore) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	f, err := s.openObject(ctx, key)
	if err != nil {
		return nil, lifecycle.Wrap(s.classifyError(err), "")
	}
	return f, nil
}

func (s *dirStore) openObject(ctx context.Context, key string) (*os.File, error) {
	if err := s.validateKey(key); err != nil {
		return nil, err
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}

	root, err := os.OpenRoot(s.dir)
	if isNotExist(err) {
		return nil, newNotFoundError(key)
	}
	if err != nil {
		return nil, err
	}
	defer root.Close()

	info, err := root.Lstat(key) // check the type before opening: a FIFO would block
	switch {
	case isNotExist(err):
		return nil, newNotFoundError(key)
	case err != nil:
		return nil, err
	case !info.Mode().IsRegular():
		return nil, newNotFoundError(key)
	}

	f, err := root.Open(key)
	if isNotExist(err) {
		return nil, newNotFoundError(key)
	}
	return f, err
}

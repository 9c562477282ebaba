package dirstore

import (
	"context"
	"os"
	"path"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/atomicfile"
)

// Delete removes the object under key, durably. Directories that become empty stay.
func (s *dirStore) Delete(ctx context.Context, key string) error {
	return lifecycle.Wrap(s.classifyError(s.deleteObject(ctx, key)), "")
}

func (s *dirStore) deleteObject(ctx context.Context, key string) error {
	if err := s.validateKey(key); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}

	root, err := os.OpenRoot(s.dir)
	if isNotExist(err) {
		return nil
	}
	if err != nil {
		return err
	}
	defer root.Close()

	info, err := root.Lstat(key)
	switch {
	case isNotExist(err):
		return nil
	case err != nil:
		return err
	case !info.Mode().IsRegular():
		return nil // a directory is not an object
	}

	err = root.Remove(key)
	if isNotExist(err) {
		return nil
	}
	if err != nil {
		return err
	}
	return atomicfile.SyncDir(root, path.Dir(key))
}

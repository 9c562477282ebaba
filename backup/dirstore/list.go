package dirstore

import (
	"cmp"
	"context"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

// List returns the objects whose keys start with prefix, in key order. A directory that does not
// exist yet has no objects.
func (s *dirStore) List(ctx context.Context, prefix string) ([]backup.Object, error) {
	objects, err := s.listObjects(ctx, prefix)
	if err != nil {
		return nil, lifecycle.Wrap(s.classifyError(err), "")
	}
	return objects, nil
}

func (s *dirStore) listObjects(ctx context.Context, prefix string) ([]backup.Object, error) {
	if err := s.checkConfigured(); err != nil {
		return nil, err
	}

	top := "."
	if i := strings.LastIndexByte(prefix, '/'); i >= 0 {
		top = prefix[:i]
		if backup.CheckKey(top) != nil {
			return nil, nil // no valid key has this prefix
		}
	}

	root, err := os.OpenRoot(s.dir)
	if isNotExist(err) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer root.Close()

	var objects []backup.Object
	err = fs.WalkDir(root.FS(), top, func(key string, d fs.DirEntry, err error) error {
		if isNotExist(err) {
			return nil // removed meanwhile
		}
		if err != nil {
			return err
		}
		if err := ctx.Err(); err != nil {
			return err
		}

		o, ok := objectFromDirEntry(key, d)
		if ok && strings.HasPrefix(key, prefix) {
			objects = append(objects, o)
		}
		mayHaveMatches := key == top || strings.HasPrefix(key, prefix)
		isSearched := mayHaveMatches && d.Name() != tempDir
		if d.IsDir() && !isSearched {
			return fs.SkipDir
		}
		return nil
	})

	slices.SortFunc(objects, func(a, b backup.Object) int { return cmp.Compare(a.Key, b.Key) })
	return objects, err
}

// objectFromDirEntry returns the object of a file, if Put could have made it.
func objectFromDirEntry(key string, d fs.DirEntry) (backup.Object, bool) {
	if !d.Type().IsRegular() || backup.CheckKey(key) != nil {
		return backup.Object{}, false
	}
	info, err := d.Info()
	if err != nil {
		return backup.Object{}, false // removed meanwhile
	}
	return backup.Object{Key: key, Size: info.Size(), Modified: info.ModTime()}, true
}

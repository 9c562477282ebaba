package files

import (
	"context"
	"path"
	"slices"

	"github.com/ncnkit/lifecycle/backup"
)

// FindAbsent returns the absolute paths that a backup did not find or did not cover. It returns
// none for a missing or damaged backup, so that the caller can still choose another one.
func (f Backup) FindAbsent(ctx context.Context, source string, paths []string) ([]string, error) {
	if !namesBackup(source) {
		return nil, nil
	}
	m, err := backup.LoadManifest(ctx, f.Store, source, f.Options...)
	if isMissingOrDamaged(err) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	f.Record = recordOf(m)
	return slices.DeleteFunc(slices.Clone(paths), func(name string) bool {
		return f.Covers(name) && !isBeneath(name, m.Absent...)
	}), nil
}

// ReadExtraPaths returns the absolute paths that the plan restores in addition to those of the
// node's role and static pods.
func (f Backup) ReadExtraPaths(ctx context.Context) (paths []string, err error) {
	if !f.RestoresFromArchive() {
		return nil, nil
	}
	m, err := backup.LoadManifest(ctx, f.Store, f.Source, f.Options...)
	if err != nil {
		return nil, err
	}
	for _, name := range recordOf(m).Paths {
		if name = path.Join("/", name); !isBeneath(name, m.Absent...) {
			paths = append(paths, name)
		}
	}
	return paths, nil
}

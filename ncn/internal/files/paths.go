package files

import (
	"context"
	"path"
	"slices"
)

// FindAbsent returns the absolute paths that a backup did not find or did not cover. It returns
// none for a missing or damaged backup, so that the caller can still choose another one.
func (b Backup) FindAbsent(ctx context.Context, source string, paths []string) ([]string, error) {
	if !namesBackup(source) {
		return nil, nil
	}
	m, err := b.LoadManifest(ctx, source)
	if isMissingOrDamaged(err) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	b.Record = recordOf(m)
	return slices.DeleteFunc(slices.Clone(paths), func(name string) bool {
		return b.Covers(name) && !isBeneath(name, m.Absent...)
	}), nil
}

// ReadExtraPaths returns the absolute paths that the plan restores in addition to those of the
// node's role and static pods.
func (b Backup) ReadExtraPaths(ctx context.Context) (paths []string, err error) {
	if !b.RestoresFromArchive() {
		return nil, nil
	}
	m, err := b.LoadManifest(ctx, b.Source)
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

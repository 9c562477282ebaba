package files

import (
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/backup"
)

// FindAbsent returns those of the absolute paths that a backup looked for and did not find. A
// missing or damaged backup has none, so that the caller can still choose another one.
func (f Backup) FindAbsent(ctx context.Context, source string, paths []string) ([]string, error) {
	if source == "" || source == None || source == Current {
		return nil, nil
	}
	m, err := backup.LoadManifest(ctx, f.Store, source, f.Options...)
	if err != nil && !isMissingOrDamaged(err) {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(paths), func(name string) bool {
		return !slices.Contains(m.Absent, strings.TrimPrefix(name, "/"))
	}), nil
}

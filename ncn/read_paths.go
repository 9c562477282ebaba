package ncn

import (
	"context"
	"path"
	"slices"

	"github.com/ncnkit/lifecycle/ncn/internal/volume"
)

// checkConfiguredPaths validates the backup paths of the platform, the site and the request.
func (t target) checkConfiguredPaths() error {
	return checkBackupPaths(slices.Concat(t.site.layoutOf(t.node).Paths, t.extraPaths))
}

// findMissingPaths returns [NodePreview].MissingBackupPaths. It skips the paths inherited from
// earlier backups, so that correcting a typo ends the warning.
func (t target) findMissingPaths(ctx context.Context) ([]string, error) {
	var paths []string
	for _, p := range t.extraPaths {
		paths = append(paths, path.Join("/", p))
	}
	if len(paths) == 0 {
		return nil, nil
	}
	paths = slices.Compact(slices.Sorted(slices.Values(paths)))

	if t.files.OnNode {
		return volume.FindAbsent(ctx, t.machine, paths)
	}
	return t.newBackup().FindAbsent(ctx, t.files.Source, paths)
}

package ncn

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

// removeOldBackups applies [Site.Retain] after the plan's new backup was read back. A node that was
// erased and not restored lacks its files, so its backups must not displace the older ones.
// Another journal may hide that erasing, so the last backup before the installation always stays.
func (s *Site) removeOldBackups(ctx context.Context, f Facts) error {
	if s.Retain == nil || f.LostBy != "" || isNil(s.Journal) {
		return nil
	}
	node, keep := f.Node, *s.Retain
	keep.Prefixes = slices.DeleteFunc(append([]string{f.Backup}, keep.Prefixes...), func(prefix string) bool {
		return !strings.Contains(prefix, "/"+node.Name+"/") // of another node
	})
	all, err := backup.List(ctx, s.Backups, node.Name)
	if err != nil {
		return err
	}
	installed, _ := strconv.ParseFloat(f.Installed, 64) // Unix time; unknown outside CSM
	if i := slices.IndexFunc(all, func(b backup.Summary) bool { return float64(b.Time.Unix()) < installed }); i >= 0 {
		keep.Prefixes = append(keep.Prefixes, all[i].Prefix)
	}
	if _, err := backup.Retain(ctx, s.Backups, node.Name, keep, s.BackupOptionsOf(node)...); err != nil {
		return lifecycle.KindOf(err).Errorf("the new backup is good, but older ones could not be removed: %w", err)
	}
	return nil
}

package ncn

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

// removeOldBackups applies [Site.Retention] after a backup with the node's files was verified. The
// backup of a node that was never restored causes no removal, even if the caller has chosen its
// files.
func (s *Site) removeOldBackups(ctx context.Context, f planFacts) error {
	if s.Retention == nil || f.Record.Source != f.Backup || f.LacksFiles {
		return nil
	}
	node, keep := f.Node, *s.Retention
	keep.Prefixes = slices.DeleteFunc(append([]string{f.Backup}, keep.Prefixes...), func(prefix string) bool {
		return !strings.Contains(prefix, "/"+node.Name+"/") // prefix of another node's backup
	})
	latest, err := backup.Latest(ctx, s.Backups, node.Name)
	if err == nil && latest.Prefix == f.Backup { // a newer record may name an older backup
		_, err = backup.ApplyRetentionPolicy(ctx, s.Backups, node.Name, keep,
			append(s.BackupOptionsOf(node), backup.AsOf(latest.Time))...)
	}
	if err != nil && !errors.Is(err, lifecycle.NotFound) {
		return lifecycle.KindOf(err).Errorf("the new backup is good, but older ones could not be removed: %w", err)
	}
	return nil
}

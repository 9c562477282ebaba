package ncn

import (
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

// removeOldBackups applies [Site.Retain] after the new backup at the prefix verified was read back.
// lostBy is the run that erased the node and did not restore its files, or "". A backup of such a
// node lacks the files, so it must not displace the older ones (I18).
func (s *Site) removeOldBackups(ctx context.Context, node lifecycle.Node, verified, lostBy string) error {
	if s.Retain == nil || lostBy != "" || isNil(s.Journal) {
		return nil
	}
	keep := *s.Retain
	keep.Prefixes = slices.DeleteFunc(append([]string{verified}, keep.Prefixes...), func(prefix string) bool {
		return !strings.Contains(prefix, "/"+node.Name+"/") // of another node
	})
	if _, err := backup.Retain(ctx, s.Backups, node.Name, keep, s.BackupOptionsOf(node)...); err != nil {
		return lifecycle.KindOf(err).Errorf("the new backup is good, but older ones could not be removed: %w", err)
	}
	return nil
}

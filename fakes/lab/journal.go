package lab

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/storekey"
	"github.com/ncnkit/lifecycle/journal"
)

// moveOldState moves the journal and the backups of an earlier cluster into a new directory. They
// would make the new cluster's nodes look partially rebuilt.
func (l *Lab) moveOldState() error {
	old := filepath.Join(l.dir, "old", time.Now().UTC().Format("20060102t150405-")+randomHex(2))
	for _, name := range []string{journalDir, backupsDir, storekey.FileName} {
		path := filepath.Join(l.dir, name)
		if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if _, err := os.Stat(filepath.Join(l.dir, wireFile)); err != nil {
			return lifecycle.Conflict.Errorf("%s was not created by a lab: choose another directory", path)
		}

		if err := os.MkdirAll(old, 0o700); err != nil {
			return wrapWriteError(err)
		}
		if err := os.Rename(path, filepath.Join(old, name)); err != nil {
			return wrapWriteError(err)
		}
		l.cfg.Log.Info("moved the previous cluster's "+name, "to", old)
	}
	return nil
}

// unreadableRunViolations returns a violation for each run whose records cannot be read, because
// every effect must have a durable record (I14).
func (l *Lab) unreadableRunViolations(ctx context.Context) []fakes.Violation {
	heads, err := l.journal.Find(ctx, journal.Query{})
	if err != nil {
		return []fakes.Violation{newJournalViolation(err)}
	}

	var all []fakes.Violation
	for _, h := range heads {
		if h.Err != nil {
			all = append(all, newJournalViolation(h.Err))
		}
	}
	return all
}

func newJournalViolation(err error) fakes.Violation {
	return fakes.Violation{
		Invariant: "I14", Detail: "the journal in the lab's directory cannot be read: " + err.Error(),
	}
}

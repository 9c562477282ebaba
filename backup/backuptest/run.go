package backuptest

import (
	"cmp"
	"context"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

// Config configures the suite. The zero Config is valid.
type Config struct {
	Prefix           string // prefix of all keys, without a trailing slash; default: "backuptest"
	LargeObjectBytes int64  // size of the large object in bytes; default: 32 MiB
	ListedObjects    int    // number of objects to list, ideally more than one page; default: 40
	PartSize         int    // the store's part size in bytes, at which the suite interrupts uploads; default: 1 MiB
}

// suite is one run of the test cases.
type suite struct {
	Config
	store backup.Store
}

// Run tests store, and reports each failure to tb with the name of the case. The store may contain
// other objects, but none under cfg.Prefix. Run removes its objects.
func Run(ctx context.Context, tb lifecycle.TB, store backup.Store, cfg Config) {
	tb.Helper()
	cfg.Prefix = cmp.Or(cfg.Prefix, "backuptest")
	cfg.LargeObjectBytes = cmp.Or(cfg.LargeObjectBytes, 32<<20)
	cfg.PartSize = cmp.Or(cfg.PartSize, 1<<20)
	cfg.ListedObjects = cmp.Or(cfg.ListedObjects, 40)

	s := suite{cfg, store}
	if err := s.checkNoObjects(ctx); err != nil {
		tb.Errorf("before the first case: %v", err)
		return
	}

	for _, c := range testCases {
		if err := c.run(s, ctx); err != nil {
			tb.Errorf("%s: %v", c.name, err)
		}
		if err := s.deleteAllObjects(ctx); err != nil {
			tb.Errorf("after %s: %v", c.name, err)
		}
	}
}

func (s suite) prefixedKey(name string) string { return s.Prefix + "/" + name }

func (s suite) checkNoObjects(ctx context.Context) error {
	objects, err := s.store.List(ctx, s.prefixedKey(""))
	if err != nil {
		return fmt.Errorf("List: %w", err)
	}
	if len(objects) > 0 {
		return fmt.Errorf("there are %d objects under %s", len(objects), s.prefixedKey(""))
	}
	return nil
}

func (s suite) deleteAllObjects(ctx context.Context) error {
	objects, err := s.store.List(ctx, s.prefixedKey(""))
	if err != nil {
		return fmt.Errorf("List: %w", err)
	}
	for _, o := range objects {
		if err := s.store.Delete(ctx, o.Key); err != nil {
			return fmt.Errorf("Delete %s: %w", o.Key, err)
		}
	}
	return s.checkNoObjects(ctx)
}

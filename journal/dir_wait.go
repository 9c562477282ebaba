package journal

import (
	"cmp"
	"context"
	"errors"
	"hash/crc32"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/journal/internal/contract"
)

const (
	waitInterval = 100 * time.Millisecond
	waitLimit    = 5 * time.Second
)

// Wait implements [Journal]. It polls every 100 ms without reading any run. It returns after at
// most 5 seconds, because no file changes when an owner dies.
func (d *Dir) Wait(ctx context.Context, run string, seen int64) (int64, error) {
	latest, err := d.waitForChange(ctx, run, seen)
	return latest, lifecycle.Wrap(err, "")
}

func (d *Dir) waitForChange(ctx context.Context, run string, seen int64) (int64, error) {
	if err := cmp.Or(d.checkPathIsSet(), contract.ValidateWaitArgs(ctx, run)); err != nil {
		return seen, err
	}

	for range waitLimit / waitInterval {
		latest, err := d.readChangeToken(run)
		if err != nil {
			return seen, err
		}
		if latest != seen {
			return latest, nil
		}

		if err := clock.Sleep(ctx, waitInterval); err != nil {
			return seen, err
		}
	}
	return seen, nil
}

// readChangeToken returns the size of a run's files, or a checksum of the open runs' names for "".
func (d *Dir) readChangeToken(run string) (version int64, err error) {
	if run == "" {
		names, err := d.listIndex("open", ".")
		return int64(crc32.ChecksumIEEE([]byte(strings.Join(names, "/")))), err
	}

	for _, name := range []string{d.runFilePath(run), d.requestFilePath(run)} {
		info, err := os.Stat(name)
		if err == nil {
			version += info.Size()
		} else if !errors.Is(err, fs.ErrNotExist) {
			return 0, d.wrapIOError("the run cannot be read", err)
		}
	}
	return version, nil
}

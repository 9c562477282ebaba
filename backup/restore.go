package backup

import (
	"bufio"
	"context"
	"errors"
	"io"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
)

// Restore verifies the backup under prefix like [Verify], and then passes its files to sink as a
// plain tar (pax), with sparse files in GNU tar's format 1.0. [Verified] skips that verification.
//
// The tar is regenerated from the checked entries, so that the program that unpacks it cannot
// interpret it differently. While sink reads, the archive is compared with the manifest a second
// time. Entries that are not in the manifest are never passed on. The reader returns io.EOF only if
// the whole archive is unchanged, and otherwise an error. A sink that returns nil before it has
// read the whole archive is an error.
//
// The returned manifest lists the restored entries, in order.
//
// Before sink is called, errors are those of Verify, and nothing was changed. Afterwards: Conflict
// when the archive changed in the meantime, and errors of sink and of the store. In that case, sink
// has already received some of the files: call Restore again. A sink should not replace any files
// before the reader has returned io.EOF.
func Restore(ctx context.Context, store Store, prefix string,
	sink func(ctx context.Context, tar io.Reader, m Manifest) error, opts ...Option,
) (Manifest, error) {
	parsed, err := checkStoreAndParsePrefix(store, prefix)
	if err != nil {
		return Manifest{}, lifecycle.Wrap(err, "")
	}
	if sink == nil {
		err := lifecycle.Invalid.Errorf("sink is nil: specify a function that unpacks the files")
		return Manifest{}, lifecycle.Wrap(err, parsed.host)
	}

	m, err := restoreBackup(ctx, store, prefix, parsed, sink, newOptions(opts))
	return m, lifecycle.Wrap(err, parsed.host)
}

func restoreBackup(ctx context.Context, store Store, prefix string, parsed parsedPrefix,
	sink func(context.Context, io.Reader, Manifest) error, o options,
) (Manifest, error) {
	o.acceptSealed = false // without a key, nothing can be restored
	m := o.verified
	if len(m.Entries) == 0 || m.Host != parsed.host || m.Run != parsed.run {
		var err error
		if m, err = verifyBackup(ctx, store, prefix, parsed, o); err != nil {
			return Manifest{}, err
		}
	}

	r, w := io.Pipe()
	var sendErr error
	var wg sync.WaitGroup
	wg.Go(func() {
		send := func() error { return sendTar(ctx, store, prefix, m, o, w) }
		guard.Run(ctx, "the reading of the store", send, func(err error) {
			sendErr = err
			w.CloseWithError(err)
		})
	})
	stop := sync.OnceFunc(func() {
		r.CloseWithError(errReaderStopped)
		wg.Wait()
	})
	defer stop() // in case sink panics

	sinkErr := sink(ctx, r, m)
	stop()
	if err := pickRestoreError(sendErr, sinkErr); err != nil {
		return Manifest{}, err
	}
	return m, nil
}

// sendTar reads the archive again, and writes the checked entries to the sink's pipe.
func sendTar(ctx context.Context, store Store, prefix string, m Manifest, o options, w *io.PipeWriter) error {
	// An empty write blocks until the sink reads. The sink may take long to prepare, and servers
	// drop idle downloads.
	if _, err := w.Write(nil); err != nil && len(m.Entries) > 0 {
		return err
	}

	buffered := bufio.NewWriterSize(w, 64<<10) // each write to a pipe switches goroutines
	validator, err := readAndCompareArchive(ctx, store, prefix, m, o, buffered)
	if err != nil {
		return err
	}
	if err := buffered.Flush(); err != nil {
		return err
	}
	_ = validator.writeEndMarker() // all files were passed on; the sink may ignore the end marker
	_ = buffered.Flush()
	return nil
}

// pickRestoreError returns the cause of a failed restore: the error of sending the files, or that
// of the sink.
func pickRestoreError(sendErr, sinkErr error) error {
	switch {
	case sendErr == nil:
		return sinkErr
	case errors.Is(sendErr, errReaderStopped) && sinkErr != nil:
		return sinkErr
	case errors.Is(sendErr, errReaderStopped):
		return lifecycle.Internal.Errorf("the restore ended before all files were passed on: restore again")
	case lifecycle.KindOf(sendErr) == lifecycle.Precondition:
		return lifecycle.Conflict.Errorf("the archive changed while it was restored: %w; restore again", sendErr)
	}
	return sendErr
}

package backup

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"github.com/klauspost/compress/zstd"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
)

// storedArchive describes an archive that has been checked and stored.
type storedArchive struct {
	name    string        // beneath the backup's prefix
	size    int64         // after compression and encryption
	digest  string        // SHA-256 of the stored bytes, in hex
	sealing *Sealing      // nil: not encrypted
	content *tarValidator // has the entries, size and hash of the plain tar
	absent  []string      // requested paths that did not exist
}

// storeArchive checks, compresses and stores the archive, in three concurrent stages:
//
//	writeTar --(plain pipe)--> packTar --(packed pipe)--> Store.Put
//
// Closing a pipe makes the neighboring stage fail too, so each stage records its error first.
func (c creator) storeArchive(ctx context.Context) (storedArchive, error) {
	writeCtx, cancelWrite := context.WithCancel(ctx)
	defer cancelWrite()
	failure := firstError{cancel: cancelWrite}

	plainReader, plainWriter := io.Pipe()
	packedReader, packedWriter := io.Pipe()
	defer plainWriter.CloseWithError(errReaderStopped) // in case write panics

	var wg sync.WaitGroup
	var sealing *Sealing
	validator := newTarValidator(c.options, io.Discard)
	wg.Go(func() {
		guard.Run(ctx, "compressing the archive", func() (err error) {
			sealing, err = c.packTar(ctx, plainReader, validator, &countingWriter{w: packedWriter})
			return err
		}, func(err error) {
			failure.record(err)
			plainReader.CloseWithError(err)
			packedWriter.CloseWithError(err)
		})
	})

	// The archive is hashed as the store reads it, in parallel with compression.
	name := newArchiveName()
	upload := &hashingContextReader{ctx: ctx, r: packedReader, hash: sha256.New()}
	wg.Go(func() {
		put := func() error { return c.store.Put(ctx, c.prefix+"/"+name, upload) }
		guard.Run(ctx, "Store.Put", put, func(err error) {
			failure.record(err)
			packedReader.CloseWithError(cmp.Or(err, errReaderStopped))
		})
	})

	absent, err := c.writeTar(writeCtx, plainWriter)
	failure.record(err)
	plainWriter.CloseWithError(err)
	wg.Wait()

	if errors.Is(failure.err, errNoFiles) && len(absent) > 0 {
		return storedArchive{}, fmt.Errorf("%w; missing: %s", failure.err, strings.Join(absent, ", "))
	}
	if failure.err != nil {
		return storedArchive{}, failure.err
	}
	return storedArchive{
		name: name, size: upload.n, digest: hexDigest(upload.hash),
		sealing: sealing, content: validator, absent: absent,
	}, nil
}

// writeTar runs the caller's write function, and returns the requested paths that do not exist.
func (c creator) writeTar(ctx context.Context, w io.Writer) ([]string, error) {
	absent, err := c.write(ctx, w)
	if err != nil {
		return sanitizeUTF8(absent), err
	}
	return sanitizeUTF8(absent), c.options.checkRequiredPaths(absent)
}

// checkRequiredPaths returns an error when a required path is absent.
func (o options) checkRequiredPaths(absent []string) error {
	for _, p := range o.required {
		if slices.ContainsFunc(absent, func(a string) bool { return toArchivePath(a) == p }) {
			return preconditionErrorf("nothing was stored, because the required path %q does not exist on the node: "+
				"find out why, or do not require it", p)
		}
	}
	return nil
}

// packTar checks and compresses a plain tar into packed, and encrypts it if the store has a Sealer.
func (c creator) packTar(ctx context.Context, plain io.Reader, v *tarValidator, packed io.Writer) (*Sealing, error) {
	out, sealing, err := newEncryptingWriter(ctx, c.store, packed)
	if err != nil {
		return nil, err
	}

	// The manifest of an encrypted backup lists no files, so the tar is hashed as a whole.
	if sealing != nil {
		v.tarHash = sha256.New()
		v.skipFileHashes = true
	}
	return sealing, validateAndCompress(&hashingContextReader{ctx: ctx, r: plain}, v, out)
}

// compressionWindow is the size of the compression window in bytes, which determines the memory
// that a backup needs.
const compressionWindow = 2 << 20

var errNoFiles = errors.New(
	"nothing was backed up: the archive contains no file: check the paths (in Go, see backup.AllowEmpty)")

// validateAndCompress checks a plain tar while compressing it into out. If it refuses the tar, it
// returns before the archive is complete, so that a refused archive is never stored.
func validateAndCompress(plain io.Reader, validator *tarValidator, out io.WriteCloser) error {
	enc, err := zstd.NewWriter(out, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(compressionWindow),
		zstd.WithEncoderLevel(zstd.SpeedFastest))
	if err != nil {
		return err
	}

	err = validator.validateTar(io.TeeReader(plain, enc))
	if lifecycle.KindOf(err) == lifecycle.Precondition {
		return preconditionErrorf("nothing was stored, because it could not be restored: %w", err)
	}
	if err != nil {
		return err
	}
	if err := validator.writeEndMarker(); err != nil {
		return err
	}

	if validator.fileCount == 0 && !validator.allowEmpty {
		return preconditionErrorf("%w", errNoFiles)
	}
	if dir, ok := validator.findEmptyRequiredDir(); ok {
		return preconditionErrorf("nothing was stored, because the required directory %q has no files: find out "+
			"whether it is mounted, or do not require it", dir)
	}
	return errors.Join(enc.Close(), out.Close())
}

// findEmptyRequiredDir returns a required directory without files, such as the mount point of a
// volume that is not mounted.
func (v *tarValidator) findEmptyRequiredDir() (dir string, ok bool) {
	for _, p := range v.required {
		if e, ok := v.findEntry(p); !ok || e.Type != Dir {
			continue
		}

		isFileInDir := func(e Entry) bool {
			isBeneath := p == "." || strings.HasPrefix(e.Path, p+"/")
			return isBeneath && e.Type != Dir
		}
		if !slices.ContainsFunc(v.entries, isFileInDir) {
			return p, true
		}
	}
	return "", false
}

// firstError keeps the first error of several goroutines, each of which fails when another does.
type firstError struct {
	once   sync.Once
	err    error
	cancel func() // called when the first error is recorded
}

func (f *firstError) record(err error) {
	if err == nil {
		return
	}
	f.once.Do(func() {
		f.err = err
		f.cancel()
	})
}

package backup

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/klauspost/compress/zstd"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
)

// Info identifies the node and the run of a backup. Host and Run must be the same as in the prefix.
type Info struct {
	Host    string
	XName   string // optional
	Run     string
	Created time.Time // default: the time in the prefix
	// Meta is the caller's own JSON, stored in the manifest. It must contain no secrets. Default:
	// none.
	Meta json.RawMessage
	// Partial marks a backup that is missing some of the host's files, for example because the host
	// has been reinstalled but not yet restored. [ApplyRetentionPolicy] never lets it replace
	// another backup.
	Partial bool
	// Base is the prefix of the backup that has the files that are missing from a partial one. That
	// backup is kept until there is a good backup newer than the partial one. Default: none.
	Base string
	// InUse returns the absolute directories for [Manifest].InUse. It is called after the archive
	// has been written, because a program may start during the copy. Default: none.
	InUse func() []string
}

// Create stores a backup under prefix. The function write must write a plain tar (POSIX.1-2001 pax,
// ustar or GNU) with names relative to the root directory. It returns the requested paths that do
// not exist on the node, which the manifest then lists. The context passed to write is canceled
// when the archive cannot be stored, or when it fails the archive checks.
//
// The archive is checked, hashed and compressed while it is stored, in limited memory and without a
// temporary file. The manifest is stored after the archive. If a complete backup of the same host
// and run exists, Create returns it without calling write, so a resumed run may call Create again.
// When several attempts run at the same time, the first to finish creates the backup, and the
// others return that backup. [ApplyRetentionPolicy] removes the archives of killed attempts.
//
// If store has a [Sealer], the archive is encrypted. The manifest then lists no entries, because
// names and hashes would reveal information about the files.
//
// After an error there is no backup. Errors:
//
//   - Precondition: there are no files (but see [AllowEmpty]), a path in [RequirePaths] is missing
//     or has no files, or the archive is refused.
//   - Conflict: prefix holds another backup, or an unencrypted backup although store encrypts.
//   - Invalid: bad arguments.
//   - The errors of write and of the store.
//
// # Archive checks
//
// [Create] checks an archive before it is stored, and [Verify], [Restore] and [Extract] before any
// file is passed on. They return a Precondition error for everything that is harmful or ambiguous
// when the tar is unpacked:
//
//   - absolute paths, "..", duplicates, and entries beneath a link or a file
//   - hard links to files outside the archive
//   - devices, sparse files and file capabilities
//   - names that contain a newline or are too long for Linux
//   - a missing end marker, or data after the end marker
//   - an archive that exceeds the [Limits]
//
// Only Create refuses symbolic links that lead out of the archive, because the backup would be
// incomplete (but see [AllowLinksTo] and [AllowLinks]).
//
// Named pipes, set-ID files and names in any encoding are accepted. Modification times before 1970
// or after 2242 are replaced by the nearer limit.
func Create(ctx context.Context, store Store, prefix string, info Info,
	write func(ctx context.Context, w io.Writer) (absent []string, err error), opts ...Option,
) (Manifest, error) {
	m, err := createBackup(ctx, store, prefix, info, write, newOptions(opts))
	return m, lifecycle.Wrap(err, info.Host)
}

func createBackup(ctx context.Context, store Store, prefix string, info Info,
	write func(context.Context, io.Writer) ([]string, error), o options,
) (Manifest, error) {
	at, err := checkStoreAndParsePrefix(store, prefix)
	if err != nil {
		return Manifest{}, err
	}
	if write == nil || at.host != info.Host || at.run != info.Run || !utf8.ValidString(info.XName) {
		return Manifest{}, lifecycle.Invalid.Errorf(
			"write is nil, or Info does not have the host and run of the prefix %s: correct the call", prefix)
	}
	if len(info.Meta) > 0 && !json.Valid(info.Meta) {
		return Manifest{}, lifecycle.Invalid.Errorf("Info.Meta is not JSON")
	}
	if m, found, err := findExistingBackup(ctx, store, prefix, at, info, o); err != nil || found {
		return m, err
	}
	name := newArchiveName()
	m, err := compressAndStoreArchive(ctx, store, prefix+"/"+name, write, o)
	if err != nil {
		return Manifest{}, err
	}
	m.Archive = name
	m.Meta = info.Meta
	m.Partial = info.Partial
	m.Base = info.Base
	if info.InUse != nil {
		m.InUse = sanitizeUTF8(info.InUse())
	}
	m.Version, m.Host, m.XName, m.Run, m.Created = manifestVersion, info.Host, info.XName, info.Run,
		info.Created.UTC()
	if info.Created.IsZero() {
		m.Created = at.time
	}
	return writeManifest(ctx, store, prefix, at, info, m, o)
}

// findExistingBackup returns the complete backup that another attempt of the run has made.
func findExistingBackup(
	ctx context.Context, store Store, prefix string, at parsedPrefix, info Info, o options,
) (Manifest, bool, error) {
	m, err := loadManifest(ctx, store, prefix, at, o)
	switch {
	case errors.Is(err, lifecycle.NotFound):
		return Manifest{}, false, nil
	case lifecycle.KindOf(err) == lifecycle.Precondition:
		return Manifest{}, false, lifecycle.Conflict.Errorf(
			"%s already contains something else: %w; or check it, and remove it with backup.Remove", prefix, err)
	case err != nil:
		return Manifest{}, false, err
	case m.XName != info.XName:
		return Manifest{}, false, lifecycle.Conflict.Errorf("%s already contains a backup of machine %q, not of %q: "+
			"find out which machine %s is", prefix, m.XName, info.XName, info.Host)
	}
	if store.Sealer() != nil && m.Sealed == nil {
		return Manifest{}, false, lifecycle.Conflict.Errorf(
			"%s already contains this backup, unencrypted: remove it with backup.Remove", prefix)
	}
	whole, err := objectExists(ctx, store, prefix+"/"+m.archiveName())
	if err == nil && !whole {
		err = lifecycle.Conflict.Errorf(
			"%s already contains a backup whose archive is missing: remove it with backup.Remove", prefix)
	}
	return m, whole, err
}

func objectExists(ctx context.Context, store Store, key string) (bool, error) {
	objects, err := store.List(ctx, key)
	for _, o := range objects {
		if o.Key == key {
			return true, err
		}
	}
	return false, err
}

// firstError keeps the first error of several goroutines, each of which fails when another does.
type firstError struct {
	once sync.Once
	err  error
	stop func()
}

func (f *firstError) recordError(err error) error {
	if err != nil {
		f.once.Do(func() { f.err = err; f.stop() })
	}
	return err
}

// compressAndStoreArchive checks, compresses and stores the archive. Pipes connect three stages:
// write, which runs in this goroutine, the validator with the compressor, and the store. Each stage
// records its error before it closes its pipes, which ends the other stages.
func compressAndStoreArchive(ctx context.Context, store Store, key string,
	write func(context.Context, io.Writer) ([]string, error), o options,
) (Manifest, error) {
	wctx, stop := context.WithCancel(ctx)
	defer stop()
	first := firstError{stop: stop}
	plainR, plainW := io.Pipe()
	packedR, packedW := io.Pipe()
	defer plainW.CloseWithError(errReaderStopped) // in case write panics

	j, packed := newTarValidator(o, io.Discard), &countingWriter{w: packedW}
	// hashed as the store reads, in parallel with compression
	stored := &hashingContextReader{ctx: ctx, r: packedR, hash: sha256.New()}
	var sealed *Sealing
	var wg sync.WaitGroup
	wg.Go(func() {
		err := first.recordError(guard.Call("compressing the archive", func() error {
			out, how, err := newEncryptingWriter(ctx, store, packed)
			sealed = how
			if sealed != nil { // the manifest of a sealed backup lists no files, so hash the whole tar
				j.tarHash, j.skipFileHashes = sha256.New(), true
			}
			if err == nil {
				err = validateAndCompress(&hashingContextReader{ctx: ctx, r: plainR}, j, out)
			}
			return err
		}))
		plainR.CloseWithError(err)
		packedW.CloseWithError(err)
	})
	wg.Go(func() {
		err := first.recordError(guard.Call("Store.Put", func() error { return store.Put(ctx, key, stored) }))
		if err == nil {
			err = errReaderStopped
		}
		packedR.CloseWithError(err)
	})
	absent, err := write(wctx, plainW)
	if err == nil {
		err = o.checkRequiredPaths(absent)
	}
	plainW.CloseWithError(first.recordError(err))
	wg.Wait()

	absent = sanitizeUTF8(absent)
	if errors.Is(first.err, errNoFiles) && len(absent) > 0 {
		return Manifest{}, fmt.Errorf("%w; missing: %s", first.err, strings.Join(absent, ", "))
	}
	m := Manifest{
		Bytes: j.tarBytes, ArchiveBytes: stored.n, ArchiveSHA256: hexDigest(stored.hash),
		Absent: absent, Entries: j.entries, Sealed: sealed,
	}
	if sealed != nil {
		m.SHA256, m.Entries = hexDigest(j.tarHash), nil
	}
	return m, first.err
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

// findEmptyRequiredDir returns a required directory without files, such as the mount point of a
// volume that is not mounted.
func (v *tarValidator) findEmptyRequiredDir() (dir string, ok bool) {
	for _, p := range v.required {
		if at, ok := v.index[p]; !ok || at == impliedDir || v.entries[at].Type != Dir {
			continue
		}
		if !slices.ContainsFunc(v.entries, func(e Entry) bool {
			return e.Type != Dir && (p == "." || strings.HasPrefix(e.Path, p+"/"))
		}) {
			return p, true
		}
	}
	return "", false
}

// compressionWindow is the size of the compression window in bytes, which determines the memory
// that a backup needs.
const compressionWindow = 2 << 20

var errNoFiles = errors.New(
	"nothing was backed up: the archive contains no file: check the paths, or use backup.AllowEmpty")

// validateAndCompress checks a plain tar while compressing it into out. If it refuses the tar, it
// returns before the archive is complete, so that a refused archive is never stored.
func validateAndCompress(plain io.Reader, j *tarValidator, out io.WriteCloser) error {
	enc, err := zstd.NewWriter(out, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(compressionWindow),
		zstd.WithEncoderLevel(zstd.SpeedFastest))
	if err != nil {
		return err
	}
	if err := j.validateTar(io.TeeReader(plain, enc)); lifecycle.KindOf(err) == lifecycle.Precondition {
		return preconditionErrorf("nothing was stored, because it could not be restored: %w", err)
	} else if err != nil {
		return err
	}
	if err := j.writeEndMarker(); err != nil {
		return err
	}
	if j.fileCount == 0 && !j.allowEmpty {
		return preconditionErrorf("%w", errNoFiles)
	}
	if dir, ok := j.findEmptyRequiredDir(); ok {
		return preconditionErrorf("nothing was stored, because the required directory %q has no files: find out "+
			"whether it is mounted, or do not require it", dir)
	}
	return errors.Join(enc.Close(), out.Close())
}

// writeManifest writes the manifest. If the write fails, it reads the manifest back, because the
// response may have been lost, or another attempt may have been faster.
func writeManifest(
	ctx context.Context, store Store, prefix string, at parsedPrefix, info Info, m Manifest, o options,
) (Manifest, error) {
	data, err := encodeManifest(&m)
	if err != nil {
		return Manifest{}, err
	}
	if m, err = decodeManifest(data, o.limits.MaxEntries); err != nil {
		return Manifest{}, preconditionErrorf("the new manifest cannot be decoded: %w", err)
	}
	err = store.Put(ctx, prefix+manifestName, bytes.NewReader(data))
	if err == nil {
		return m, nil
	}
	there, found, look := findExistingBackup(ctx, store, prefix, at, info, o)
	if look != nil || !found {
		return Manifest{}, err
	}
	if there.Archive != m.Archive && lifecycle.KindOf(err) == lifecycle.Conflict {
		_ = store.Delete(ctx, prefix+"/"+m.Archive) // no manifest refers to it; after a failure, Retain removes it
	}
	return there, nil
}

func sanitizeUTF8(names []string) []string {
	var out []string
	for _, name := range names {
		out = append(out, strings.ToValidUTF8(name, "\uFFFD"))
	}
	return out
}

package backup

import (
	"archive/tar"
	"cmp"
	"crypto/sha256"
	"hash"
	"io"
	"iter"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/tarfile"
)

const (
	maxPathLen        = 4096    // bytes; PATH_MAX of Linux
	maxNameLen        = 255     // bytes between slashes; NAME_MAX of Linux
	maxNameMemory     = 1 << 29 // bytes of memory for the names and attributes of all entries
	maxSymlinkHops    = 40      // maximum number of links followed to resolve one link; MAXSYMLINKS of Linux
	maxSymlinkLookups = 1 << 24 // maximum number of name lookups for all links of an archive
	maxUnixTime       = 1 << 33 // seconds since 1970; the last time that ustar can store, in 2242
	indexOverhead     = 64      // approximate bytes of memory per indexed name, in addition to the name
)

const limitRemedy = "back up fewer files (in Go, see backup.WithLimits)"

// CheckHeaders predicts whether the archive checks of [Create] would accept a tar with these
// headers, so that a caller can find a problem without reading any content. It does not apply
// [RequirePaths], and accepts an empty list. For a sparse file, set Size to the size of its data,
// and the pax record "GNU.sparse.realsize" to its full size.
//
// Errors: Precondition for the first problem.
func CheckHeaders(headers iter.Seq[*tar.Header], opts ...Option) error {
	if headers == nil {
		return lifecycle.Invalid.Errorf("the sequence of headers is nil: pass one")
	}

	validator := newTarValidator(newOptions(opts), io.Discard)
	validator.data.add(emptyTarBytes)
	for h := range headers {
		e, err := validator.validateEntry(tarfile.Header{Header: h})
		if err != nil {
			return err
		}
		fullSize, _ := strconv.ParseInt(h.PAXRecords[tarfile.FullSizeRecord], 10, 64)
		validator.countFile(e.Path, e.Size, max(fullSize, e.Size)-e.Size)
		validator.data.add(e.Size)
		validator.data.add(tarfile.BlockSize + -e.Size&(tarfile.BlockSize-1)) // the header and the padding
		validator.entries = append(validator.entries, e)
	}
	if err := cmp.Or(validator.data.check(), validator.holes.check()); err != nil {
		return err
	}
	return validator.checkCompletenessAndSymlinks()
}

// tarValidator reads and checks a plain tar. It writes a new tar from the decoded entries, so that
// the unpacking program cannot interpret the tar differently. The new tar is incomplete until
// writeEndMarker is called.
type tarValidator struct {
	options
	wantEntries    []Entry // expected entries, if compareEntries is set
	compareEntries bool
	isPlainFormat  bool // the manifest has version 1, whose entries list no attributes
	out            *tarfile.Writer
	sink           *countingWriter // the writer beneath out
	buf            []byte
	nameMemory     int64 // approximate memory for names, in bytes
	symlinkLookups int   // name lookups to resolve links so far
	data, holes    sizeLimit

	entries        []Entry
	index          map[string]int // path to index in entries, or impliedDir
	fileCount      int            // regular files
	tarBytes       int64          // size of the plain tar that was read, plus that of its holes
	tarHash        hash.Hash      // hash of the whole plain tar; nil if the entries have their own hashes
	skipFileHashes bool
}

// impliedDir marks a directory in tarValidator.index that has no entry of its own.
const impliedDir = -1

func newTarValidator(o options, out io.Writer) *tarValidator {
	sink := &countingWriter{w: out}
	return &tarValidator{
		options: o, sink: sink, out: tarfile.NewWriter(sink), buf: make([]byte, 64<<10), index: map[string]int{},
		data:  sizeLimit{subject: "the tar is", max: o.limits.MaxBytes},
		holes: sizeLimit{subject: "the holes of the sparse files are", max: o.limits.MaxHoleBytes},
	}
}

// countFile counts a file's holes, in whole blocks. Its data is counted as it is read.
func (v *tarValidator) countFile(name string, data, holes int64) {
	v.data.noteFile(name, data)
	v.holes.noteFile(name, holes)
	v.holes.add(holes)
	v.holes.add(-holes & (tarfile.BlockSize - 1))
}

// expectManifest makes the validator refuse everything that differs from the manifest. The manifest
// of a sealed backup lists entries only after the backup was decrypted.
func (v *tarValidator) expectManifest(m Manifest) *tarValidator {
	v.wantEntries = m.Entries
	v.isPlainFormat = m.Version == plainVersion
	v.compareEntries = m.Sealed == nil || len(m.Entries) > 0
	v.data.max, v.holes.max = min(v.data.max, m.Bytes), min(v.holes.max, m.Bytes)
	// Create has checked the links' targets. Unpacking is safe with any target, because no entry
	// can lie beneath a link.
	v.allowsLink = func(Entry) bool { return true }
	// A tar that was already decrypted and verified is not hashed again, because the hash of the
	// stored archive proves that it has not changed.
	if wasDecrypted := m.Sealed != nil && len(m.Entries) > 0; m.SHA256 != "" && !wasDecrypted {
		v.tarHash = sha256.New()
	}
	return v
}

func (v *tarValidator) validateTar(r io.Reader) error {
	in := &limitedReader{r: r, limit: &v.data, hash: v.tarHash}
	tr := tarfile.NewReader(in)

	var end int64 // offset at which the previous entry ends
	for {
		h, err := tr.Next()
		if err == io.EOF {
			break
		}
		if err != nil {
			return v.pickRootCause(in, err)
		}
		e, err := v.validateEntry(h)
		if err != nil {
			return err
		}
		v.countFile(e.Path, h.DataSize(), e.Size-h.DataSize())
		if err := v.holes.check(); err != nil {
			return err
		}
		end = in.n + tarfile.RoundUp(h.DataSize())
		if err := v.copyEntry(h, e, tr); err != nil {
			return v.pickRootCause(in, err)
		}
	}

	if in.n < end+2*tarfile.BlockSize {
		return preconditionErrorf("the tar is truncated: it ends after %d entries without its end marker",
			len(v.entries))
	}
	if err := v.checkTrailingZeros(in); err != nil {
		return err
	}
	// Text that is inserted into the last file damages no header, but it changes the length.
	if in.n%tarfile.BlockSize != 0 {
		return preconditionErrorf("the tar has stray bytes (its length is not a multiple of %d); check that "+
			"nothing else writes to its stream, such as a background job of the login shell", tarfile.BlockSize)
	}

	v.tarBytes = in.n + v.holes.used
	return v.checkCompletenessAndSymlinks()
}

// pickRootCause returns the error that came first: that of the reader, of the sink or of the tar.
func (v *tarValidator) pickRootCause(in *limitedReader, err error) error {
	switch {
	case in.err != nil:
		return in.err
	case v.sink.err != nil:
		return v.sink.err
	case lifecycle.KindOf(err) == lifecycle.Precondition:
		return err
	}
	return preconditionErrorf("the tar cannot be read after %d entries: %w", len(v.entries), err)
}

// checkTrailingZeros reads the data after the end marker, which must be zeros: tar pads its last
// record.
func (v *tarValidator) checkTrailingZeros(in *limitedReader) error {
	for {
		n, err := in.Read(v.buf)
		for _, b := range v.buf[:n] {
			if b != 0 {
				return preconditionErrorf("the tar has data after its end marker")
			}
		}
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// copyEntry copies an accepted entry to the output, and records it.
func (v *tarValidator) copyEntry(h tarfile.Header, e Entry, content io.Reader) error {
	if err := v.out.Start(tarfile.Header{Header: sanitizeHeader(h.Header, e), Extents: h.Extents}); err != nil {
		return err
	}

	if e.Type == File {
		digest, err := v.copyAndHashContent(h, content, e)
		if err != nil {
			return err
		}
		e.SHA256 = digest
		v.fileCount++
	}

	if v.compareEntries {
		if want := v.wantEntries[len(v.entries)]; e.SHA256 != want.SHA256 {
			return preconditionErrorf("the content of %q differs from the manifest", e.Path)
		}
	}
	v.entries = append(v.entries, e)
	return nil
}

func (v *tarValidator) copyAndHashContent(h tarfile.Header, r io.Reader, e Entry) (string, error) {
	if e.Sparse && !v.skipFileHashes {
		return h.SparseDigest(io.TeeReader(r, v.out))
	}

	digest := sha256.New()
	if !v.skipFileHashes {
		r = io.TeeReader(r, digest)
	}

	n, err := io.CopyBuffer(v.out, r, v.buf)
	if err != nil {
		return "", err
	}
	if n != h.DataSize() {
		return "", preconditionErrorf("%q has %d bytes, its header says %d", e.Path, n, h.DataSize())
	}

	if v.skipFileHashes {
		return "", nil
	}
	return hexDigest(digest), nil
}

// sanitizeHeader returns the new header of an entry, with the fields of the manifest, the names of
// the owners, the time and the extended attributes. Everything else is dropped.
func sanitizeHeader(h *tar.Header, e Entry) *tar.Header {
	out := &tar.Header{
		Typeflag: h.Typeflag, Name: e.Path, Linkname: e.Link, Size: e.Size, Mode: int64(e.Mode),
		Uid: e.UID, Gid: e.GID, Uname: h.Uname, Gname: h.Gname, ModTime: clampModTime(h.ModTime),
	}
	if e.Type == Dir {
		out.Name += "/"
	}

	for key, value := range h.PAXRecords {
		switch {
		case key == "mtime":
			out.Format = tar.FormatPAX // keeps the fraction of the second
		case isExtendedAttribute(key):
			if out.PAXRecords == nil {
				out.PAXRecords = map[string]string{}
			}
			out.PAXRecords[key] = value
		}
	}
	return out
}

// isExtendedAttribute reports whether a pax record holds an xattr, an ACL or an SELinux label.
func isExtendedAttribute(key string) bool {
	return strings.HasPrefix(key, "SCHILY.xattr.") || strings.HasPrefix(key, "SCHILY.acl.") ||
		key == "RHT.security.selinux"
}

// clampModTime returns a time that every file system and tar format supports. The zero time, which
// means none, is kept.
func clampModTime(t time.Time) time.Time {
	switch {
	case t.IsZero():
		return t
	case t.Unix() < 0:
		return time.Unix(0, 0)
	case t.Unix() > maxUnixTime:
		return time.Unix(maxUnixTime, 0)
	}
	return t
}

func (v *tarValidator) writeEndMarker() error { return v.out.Close() }

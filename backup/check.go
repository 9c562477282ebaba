package backup

import (
	"archive/tar"
	"crypto/sha256"
	"fmt"
	"hash"
	"io"
	"iter"
	"path"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

const (
	blockSize         = 512     // bytes in a tar block
	maxPathLen        = 4096    // bytes; PATH_MAX of Linux
	maxNameLen        = 255     // bytes between slashes; NAME_MAX of Linux
	maxNameMemory     = 1 << 29 // bytes of memory for all entry names
	maxSymlinkHops    = 40      // maximum number of links followed to resolve one link; MAXSYMLINKS of Linux
	maxSymlinkLookups = 1 << 24 // maximum number of name lookups for all links of an archive
	maxUnixTime       = 1 << 33 // seconds since 1970; the last time that ustar can store, in 2242
)

const limitRemedy = "back up fewer files, or raise the limit with backup.WithLimits"

// CheckHeaders predicts whether the archive checks of [Create] would accept a tar with these
// headers, so that a caller can find a problem without reading any content. It does not apply
// [RequirePaths], and accepts an empty list.
//
// Errors: Precondition for the first problem.
func CheckHeaders(headers iter.Seq[*tar.Header], opts ...Option) error {
	if headers == nil {
		return lifecycle.Invalid.Errorf("the sequence of headers is nil: pass one")
	}
	j := newTarValidator(newOptions(opts), io.Discard)
	room := j.limits.MaxBytes - emptyTarBytes
	for h := range headers {
		e, err := j.validateEntry(h)
		if err != nil {
			return err
		}
		if e.Size > room-blockSize {
			return preconditionErrorf("the files have more than %d bytes; %s", j.limits.MaxBytes, limitRemedy)
		}
		room -= blockSize + roundUpToBlock(e.Size)
		j.entries = append(j.entries, e)
	}
	return j.checkCompletenessAndSymlinks()
}

func roundUpToBlock(size int64) int64 { return (size + blockSize - 1) / blockSize * blockSize }

// tarValidator reads and checks a plain tar. It writes a new tar from the decoded entries, so that
// the unpacking program cannot interpret the tar differently. The new tar is incomplete until
// writeEndMarker is called.
type tarValidator struct {
	options
	wantEntries    []Entry // expected entries, if compareEntries is set
	compareEntries bool
	out            *tar.Writer
	sink           *countingWriter // the writer beneath out
	buf            []byte
	nameMemory     int64 // approximate memory for names, in bytes
	symlinkLookups int   // name lookups to resolve links so far

	entries        []Entry
	index          map[string]int // path to index in entries, or impliedDir
	fileCount      int            // regular files
	tarBytes       int64          // size of the plain tar that was read
	tarHash        hash.Hash      // of the whole plain tar; nil if the entries have their own hashes
	skipFileHashes bool
}

// impliedDir marks a directory in tarValidator.index that has no entry of its own.
const impliedDir = -1

func newTarValidator(o options, out io.Writer) *tarValidator {
	sink := &countingWriter{w: out}
	return &tarValidator{
		options: o, sink: sink, out: tar.NewWriter(sink), buf: make([]byte, 64<<10), index: map[string]int{},
	}
}

// expectManifest makes the validator refuse everything that differs from the manifest. The manifest
// of a sealed backup lists entries only after the backup was decrypted.
func (v *tarValidator) expectManifest(m Manifest) *tarValidator {
	v.wantEntries, v.compareEntries = m.Entries, m.Sealed == nil || len(m.Entries) > 0
	v.limits.MaxBytes = m.Bytes
	// Create has checked the links' targets. Unpacking is safe with any target, because no entry
	// can lie beneath a link.
	v.allowsLink = func(Entry) bool { return true }
	if m.SHA256 != "" {
		v.tarHash = sha256.New()
	}
	return v
}

func (v *tarValidator) validateTar(r io.Reader) error {
	in := &limitedReader{r: r, limit: v.limits.MaxBytes, hash: v.tarHash}
	tr := tar.NewReader(in)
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
		end = in.n + roundUpToBlock(e.Size)
		if err := v.copyEntry(h, e, tr); err != nil {
			return v.pickRootCause(in, err)
		}
	}
	if in.n < end+2*blockSize {
		return preconditionErrorf("the tar is truncated: it ends after %d entries without its end marker",
			len(v.entries))
	}
	if err := v.checkTrailingZeros(in); err != nil {
		return err
	}
	// Text that is inserted into the last file damages no header, but it changes the length.
	if in.n%blockSize != 0 {
		return preconditionErrorf("the tar has stray bytes (its length is not a multiple of %d); check that "+
			"nothing else writes to its stream, such as a background job of the login shell", blockSize)
	}
	v.tarBytes = in.n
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
func (v *tarValidator) copyEntry(h *tar.Header, e Entry, content io.Reader) error {
	if err := v.out.WriteHeader(sanitizeHeader(h, e)); err != nil {
		return err
	}
	if e.Type == File {
		digest, err := v.copyAndHashContent(content, e)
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

func (v *tarValidator) copyAndHashContent(r io.Reader, e Entry) (string, error) {
	digest := sha256.New()
	if !v.skipFileHashes {
		r = io.TeeReader(r, digest)
	}
	n, err := io.CopyBuffer(v.out, r, v.buf)
	if err != nil {
		return "", err
	}
	if n != e.Size {
		return "", preconditionErrorf("%q has %d bytes, its header says %d", e.Path, n, e.Size)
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
		case strings.HasPrefix(key, "SCHILY.xattr.") || strings.HasPrefix(key, "SCHILY.acl.") ||
			key == "RHT.security.selinux":
			if out.PAXRecords == nil {
				out.PAXRecords = map[string]string{}
			}
			out.PAXRecords[key] = value
		}
	}
	return out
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

// validateEntry checks an entry before anything of it is written.
func (v *tarValidator) validateEntry(h *tar.Header) (Entry, error) {
	e, err := v.parseEntry(h)
	if err != nil {
		return Entry{}, err
	}
	if len(v.entries) == v.limits.MaxEntries {
		return Entry{}, preconditionErrorf("there are more than %d entries; %s", v.limits.MaxEntries, limitRemedy)
	}
	if !v.isRequested(e) {
		return Entry{}, preconditionErrorf("%.200q is outside the requested paths; find out why the node sent it",
			e.Path)
	}
	if err := v.addToIndex(e); err != nil {
		return Entry{}, err
	}
	if v.compareEntries {
		return e, v.compareWithManifest(e)
	}
	return e, nil
}

func (v *tarValidator) parseEntry(h *tar.Header) (Entry, error) {
	name, err := v.validateAndCleanPath(h.Name)
	if err != nil {
		return Entry{}, err
	}
	e := Entry{Path: name, Mode: Mode(h.Mode & 0o7777), UID: h.Uid, GID: h.Gid, Size: h.Size, Link: h.Linkname}
	switch h.Typeflag {
	case tar.TypeReg:
		e.Type, e.Link = File, ""
	case tar.TypeDir:
		e.Type, e.Link = Dir, ""
	case tar.TypeFifo:
		e.Type, e.Link = FIFO, ""
	case tar.TypeSymlink:
		e.Type = Symlink
	case tar.TypeLink:
		e.Type = Hardlink
		if e.Link, err = v.validateAndCleanPath(h.Linkname); err != nil {
			return Entry{}, err
		}
	default:
		return Entry{}, preconditionErrorf(
			"%q is %s, which a backup cannot hold: remove it, or move it out of the backup's paths",
			name, describeUnsupportedTarType(h.Typeflag))
	}
	return e, checkEntryConsistency(h, e)
}

// checkEntryConsistency refuses entries that contradict themselves, and files with special content.
func checkEntryConsistency(h *tar.Header, e Entry) error {
	switch {
	case e.Type != File && e.Size != 0:
		return preconditionErrorf("%q is a %s with content", e.Path, e.Type)
	case e.Type != Dir && strings.HasSuffix(h.Name, "/"):
		return preconditionErrorf("%q is a %s with the name of a directory", e.Path, e.Type)
	case e.Type != Dir && e.Path == ".":
		return preconditionErrorf("the root of the archive is a %s", e.Type)
	case e.Size < 0 || e.UID < 0 || e.GID < 0:
		return preconditionErrorf("%q has a negative size or owner", e.Path)
	case e.Type == Symlink && !isValidLinkTarget(e.Link):
		return preconditionErrorf("%q is a symbolic link with the invalid target %.100q: change or remove the link",
			e.Path, e.Link)
	}
	for key := range h.PAXRecords {
		switch {
		case strings.HasPrefix(key, "GNU.sparse."):
			return preconditionErrorf("%q is a sparse file: create the archive without --sparse", e.Path)
		case key == "SCHILY.xattr.security.capability":
			return preconditionErrorf("%q has file capabilities: create the archive without them", e.Path)
		}
	}
	return nil
}

func describeUnsupportedTarType(flag byte) string {
	switch flag {
	case tar.TypeChar, tar.TypeBlock:
		return "a device node"
	case tar.TypeGNUSparse:
		return "a sparse file"
	case tar.TypeXGlobalHeader:
		return "a global header"
	}
	return fmt.Sprintf("of type %q", flag)
}

// validateAndCleanPath returns a name as the manifest stores it, or refuses the name.
func (v *tarValidator) validateAndCleanPath(name string) (string, error) {
	switch {
	case name == "" || len(name) > maxPathLen:
		return "", preconditionErrorf("%.100q is empty or longer than %d bytes", name, maxPathLen)
	case !isOneLine(name):
		return "", preconditionErrorf("the name %.300q contains a newline: rename the file", name)
	case name[0] == '/':
		return "", preconditionErrorf("%.100q is an absolute path: archive relative to the root directory (tar -C / …)",
			name)
	}
	depth := 0
	for part := range strings.SplitSeq(name, "/") {
		depth++
		switch {
		case part == "..":
			return "", preconditionErrorf("%.100q leads out of the archive", name)
		case len(part) > maxNameLen:
			return "", preconditionErrorf("%.100q holds a name longer than %d bytes", name, maxNameLen)
		case depth > v.limits.MaxDepth:
			return "", preconditionErrorf("%.100q is more than %d directories deep; backup.WithLimits allows more",
				name, v.limits.MaxDepth)
		}
	}
	return path.Clean(name), nil
}

func isValidLinkTarget(target string) bool {
	return target != "" && len(target) <= maxPathLen && isOneLine(target)
}

// isOneLine reports whether a name can be passed to a script, which reads one name per line.
func isOneLine(name string) bool {
	return !strings.ContainsAny(name, "\n\x00")
}

// addToIndex adds an entry to the tree, and refuses duplicates.
func (v *tarValidator) addToIndex(e Entry) error {
	if at, ok := v.index[e.Path]; ok && (at != impliedDir || e.Type != Dir) {
		return preconditionErrorf("%q is a duplicate, or is also a directory", e.Path)
	}
	if e.Type == Hardlink {
		at, ok := v.index[e.Link]
		isEarlier := ok && at != impliedDir
		if !isEarlier || !v.entries[at].Type.canBeHardLinked() {
			return preconditionErrorf("%q is a hard link to %.100q, which is not an earlier file in the archive",
				e.Path, e.Link)
		}
	}
	for dir := path.Dir(e.Path); dir != "."; dir = path.Dir(dir) {
		at, ok := v.index[dir]
		if ok && at != impliedDir && v.entries[at].Type != Dir {
			return preconditionErrorf("%q lies beneath %q, which is a %s", e.Path, dir, v.entries[at].Type)
		}
		if ok {
			break
		}
		v.index[dir] = impliedDir
		v.nameMemory += 64 + int64(len(dir))
	}
	v.index[e.Path] = len(v.entries)
	v.nameMemory += 64 + int64(len(e.Path)+len(e.Link))
	if v.nameMemory > maxNameMemory {
		return preconditionErrorf("the names of the entries take more than %d bytes", maxNameMemory)
	}
	return nil
}

// compareWithManifest refuses an entry that is not the next entry of the manifest.
func (v *tarValidator) compareWithManifest(got Entry) error {
	n := len(v.entries)
	if n == len(v.wantEntries) {
		return preconditionErrorf("the archive contains %q, but the manifest ends after %d entries", got.Path, n)
	}
	want := v.wantEntries[n]
	got.SHA256 = want.SHA256 // known only after the content was read
	if got != want {
		return preconditionErrorf("entry %d is %s, but the manifest has %s", n+1, describeEntry(got),
			describeEntry(want))
	}
	return nil
}

func describeEntry(e Entry) string {
	s := fmt.Sprintf("%s %.200q mode %s owner %d:%d", e.Type, e.Path, e.Mode, e.UID, e.GID)
	if e.Link != "" {
		s += fmt.Sprintf(" to %.200q", e.Link)
	}
	if e.Type == File {
		s += fmt.Sprintf(" of %d bytes", e.Size)
	}
	return s
}

// checkCompletenessAndSymlinks makes the checks that need all entries.
func (v *tarValidator) checkCompletenessAndSymlinks() error {
	if v.compareEntries && len(v.entries) < len(v.wantEntries) {
		return preconditionErrorf("the archive ends after %d entries, the manifest lists %d: %q is missing",
			len(v.entries), len(v.wantEntries), v.wantEntries[len(v.entries)].Path)
	}
	for _, e := range v.entries {
		if e.Type != Symlink || v.allowsLink(e) {
			continue
		}
		inside, err := v.resolvesInsideArchive(e)
		if err != nil {
			return err
		}
		if !inside && !v.isLinkTargetAllowed(e) {
			refusal := preconditionErrorf("%q is a symbolic link to %.200q, which is not in the archive; "+
				"back up its target too, or allow it with backup.AllowLinksTo", e.Path, e.Link)
			return lifecycle.WrapOption(refusal, "backup.AllowLinksTo")
		}
	}
	return nil
}

// resolvesInsideArchive follows a symbolic link as the kernel would if the archive were the root
// directory, and reports whether it leads to an entry of the archive.
func (v *tarValidator) resolvesInsideArchive(e Entry) (bool, error) {
	at, todo := splitSymlinkTarget(e)
	for hops := 0; len(todo) > 0; {
		if v.symlinkLookups++; v.symlinkLookups > maxSymlinkLookups {
			return false, preconditionErrorf("the symbolic links of the archive take too long to follow")
		}
		part := todo[0]
		todo = todo[1:]
		if part == "" || part == "." {
			continue
		}
		if part == ".." && at == "." {
			return false, preconditionErrorf("%q is a symbolic link out of the archive: %.200q", e.Path, e.Link)
		}
		at = path.Join(at, part)
		if at == "." {
			continue
		}
		i, ok := v.index[at]
		if !ok {
			return false, nil
		}
		if i == impliedDir || v.entries[i].Type == Dir || len(todo) == 0 {
			continue
		}
		hops++
		if v.entries[i].Type != Symlink || hops > maxSymlinkHops {
			return false, nil
		}
		var first []string
		at, first = splitSymlinkTarget(v.entries[i])
		todo = append(first, todo...)
	}
	return at != "." || !path.IsAbs(e.Link), nil // "/" is the node's whole file system
}

// splitSymlinkTarget returns the directory where a symbolic link starts, and the names of its
// target.
func splitSymlinkTarget(e Entry) (from string, names []string) {
	if path.IsAbs(e.Link) {
		return ".", strings.Split(e.Link, "/")
	}
	return path.Dir(e.Path), strings.Split(e.Link, "/")
}

// isLinkTargetAllowed reports whether AllowLinksTo permits the link's target. The target is
// compared as text, because files outside the archive are unknown: a target with ".." after another
// name is not allowed.
func (v *tarValidator) isLinkTargetAllowed(e Entry) bool {
	target := e.Link
	if !path.IsAbs(target) {
		target = "/" + path.Join(path.Dir(e.Path), target)
	}
	down := strings.TrimLeft(e.Link, "./")
	for part := range strings.SplitSeq(down, "/") {
		if part == ".." {
			return false
		}
	}
	target = path.Clean(target)
	for _, dir := range v.linksTo {
		if target == dir || strings.HasPrefix(target, strings.TrimSuffix(dir, "/")+"/") {
			return true
		}
	}
	return false
}

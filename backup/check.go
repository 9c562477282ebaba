package backup

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"fmt"
	"hash"
	"io"
	"path"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/ncnkit/lifecycle"
)

const (
	blockSize = 512     // of tar
	maxPath   = 4096    // bytes; PATH_MAX of Linux
	maxPart   = 255     // bytes between slashes; NAME_MAX of Linux
	maxNames  = 1 << 29 // bytes of memory that names may take
	maxHops   = 40      // links followed for one link; MAXSYMLINKS of Linux
	maxWalk   = 1 << 24 // limit of names looked up for all links of an archive
	maxTime   = 1 << 33 // seconds since 1970; where the times of ustar end, in 2242
	setID     = 0o6000  // of a Mode
)

// Check reads a plain tar (POSIX.1-2001 pax, ustar or GNU) to its end, and returns its entries. Check refuses, as Precondition,
// everything that could do harm or is ambiguous when the tar is unpacked: absolute paths, "..", entries beneath a link or a file,
// duplicates, links that lead out of the archive (but see [LinksTo]), devices, FIFOs and sparse files, file capabilities, files
// that run as their owner or group (but see [AllowSetID]), names that are not UTF-8, contain control characters or are too long
// for Linux, a missing end marker, data after the end marker, and more than the [Limits].
//
// Backslashes and blanks in names are accepted. Modification times before 1970 or after 2242 are replaced by the nearer limit.
//
// All functions of this package make the same checks: [Create] before an archive is stored, and [Verify], [Restore] and [Extract]
// before any file is passed on.
func Check(ctx context.Context, r io.Reader, opts ...Option) ([]Entry, error) {
	if r == nil {
		return nil, lifecycle.Errorf(lifecycle.Invalid, "backup.Check", "", "the reader is nil: give one")
	}
	j := newJudge(newOptions(opts), io.Discard)
	if err := j.read(&source{ctx: ctx, r: r}); err != nil {
		return nil, lifecycle.Wrap(err, "backup.Check", "")
	}
	return j.entries, nil
}

// judge reads and checks a plain tar, and writes a new tar from the decoded entries, so that the program that unpacks it cannot
// interpret it differently. The new tar has no end marker until seal is called.
type judge struct {
	options
	want  []Entry // expected entries, when compare is set
	comp  bool
	out   *tar.Writer
	sink  *tap // under out
	buf   []byte
	names int64 // approximate memory for names
	steps int   // names looked up for links

	entries []Entry
	index   map[string]int // path to entry; implied directories are -1
	files   int            // regular ones
	bytes   int64          // of the plain tar that was read
	whole   hash.Hash      // of the plain tar that was read; nil: not hashed, because the entries have sums of their own
	noSums  bool           // the files are not hashed
}

// implied marks a directory in judge.index that has no entry of its own.
const implied = -1

func newJudge(o options, out io.Writer) *judge {
	sink := &tap{w: out}
	return &judge{options: o, sink: sink, out: tar.NewWriter(sink), buf: make([]byte, 64<<10), index: map[string]int{}}
}

// expect makes the judge refuse everything that differs from the manifest. The manifest of a sealed backup lists entries only
// after the backup was opened.
func (j *judge) expect(m Manifest) *judge {
	j.want, j.comp = m.Entries, m.Sealed == nil || len(m.Entries) > 0
	j.limits.Bytes = m.Bytes
	if m.SHA256 != "" {
		j.whole = sha256.New()
	}
	return j
}

func (j *judge) read(r io.Reader) error {
	in := &meter{r: r, limit: j.limits.Bytes, hash: j.whole}
	tr := tar.NewReader(in)
	var end int64 // where the entry before ends
	for {
		h, err := tr.Next()
		if err == io.EOF {
			break
		}
		if err != nil {
			return j.blame(in, err)
		}
		e, err := j.admit(h)
		if err != nil {
			return err
		}
		end = in.n + (e.Size+blockSize-1)/blockSize*blockSize
		if err := j.take(h, e, tr); err != nil {
			return j.blame(in, err)
		}
	}
	if in.n < end+2*blockSize {
		return refuse("the tar stops after %d entries without its end marker: it was cut off", len(j.entries))
	}
	if err := j.rest(in); err != nil {
		return err
	}
	j.bytes = in.n
	return j.finish()
}

// blame returns the error that came first: the reader's, the sink's or the tar's.
func (j *judge) blame(in *meter, err error) error {
	switch {
	case in.err != nil:
		return in.err
	case j.sink.err != nil:
		return j.sink.err
	case lifecycle.KindOf(err) == lifecycle.Precondition:
		return err
	}
	return refuse("the tar cannot be read after %d entries: %w", len(j.entries), err)
}

// rest reads the data after the end marker, which must be zeros: tar pads its last record.
func (j *judge) rest(in *meter) error {
	for {
		n, err := in.Read(j.buf)
		for _, b := range j.buf[:n] {
			if b != 0 {
				return refuse("the tar has data after its end marker")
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

// take copies an accepted entry to the output, and records it.
func (j *judge) take(h *tar.Header, e Entry, content io.Reader) error {
	if err := j.out.WriteHeader(header(h, e)); err != nil {
		return err
	}
	if e.Type == File {
		digest, err := j.content(content, e)
		if err != nil {
			return err
		}
		e.SHA256 = digest
		j.files++
	}
	if j.comp {
		if want := j.want[len(j.entries)]; e.SHA256 != want.SHA256 {
			return refuse("the content of %q differs from the manifest", e.Path)
		}
	}
	j.entries = append(j.entries, e)
	return nil
}

func (j *judge) content(r io.Reader, e Entry) (string, error) {
	digest := sha256.New()
	if !j.noSums {
		r = io.TeeReader(r, digest)
	}
	n, err := io.CopyBuffer(j.out, r, j.buf)
	if err != nil {
		return "", err
	}
	if n != e.Size {
		return "", refuse("%q has %d bytes, its header says %d", e.Path, n, e.Size)
	}
	if j.noSums {
		return "", nil
	}
	return sum(digest), nil
}

// header returns the new header of an entry, with the fields of the manifest, the names of the owners, the time and the extended
// attributes. Everything else is dropped.
func header(h *tar.Header, e Entry) *tar.Header {
	out := &tar.Header{
		Typeflag: h.Typeflag, Name: e.Path, Linkname: e.Link, Size: e.Size, Mode: int64(e.Mode),
		Uid: e.UID, Gid: e.GID, Uname: h.Uname, Gname: h.Gname, ModTime: sane(h.ModTime),
	}
	if e.Type == Dir {
		out.Name += "/"
	}
	for key, value := range h.PAXRecords {
		switch {
		case key == "mtime":
			out.Format = tar.FormatPAX // keeps the fraction of the second
		case strings.HasPrefix(key, "SCHILY.xattr.") || strings.HasPrefix(key, "SCHILY.acl.") || key == "RHT.security.selinux":
			if out.PAXRecords == nil {
				out.PAXRecords = map[string]string{}
			}
			out.PAXRecords[key] = value
		}
	}
	return out
}

// sane returns a time that every file system and tar format supports. The zero time, which means none, is kept.
func sane(t time.Time) time.Time {
	switch {
	case t.IsZero():
		return t
	case t.Unix() < 0:
		return time.Unix(0, 0)
	case t.Unix() > maxTime:
		return time.Unix(maxTime, 0)
	}
	return t
}

// seal writes the end marker.
func (j *judge) seal() error { return j.out.Close() }

// admit checks an entry before anything of it is written.
func (j *judge) admit(h *tar.Header) (Entry, error) {
	e, err := j.entry(h)
	if err != nil {
		return Entry{}, err
	}
	if len(j.entries) == j.limits.Entries {
		return Entry{}, refuse("there are more than %d entries; backup.WithLimits allows more", j.limits.Entries)
	}
	if err := j.place(e); err != nil {
		return Entry{}, err
	}
	if err := j.privileged(e); err != nil {
		return Entry{}, err
	}
	if j.comp {
		return e, j.compare(e)
	}
	return e, nil
}

func (j *judge) entry(h *tar.Header) (Entry, error) {
	name, err := j.cleanName(h.Name)
	if err != nil {
		return Entry{}, err
	}
	e := Entry{Path: name, Mode: Mode(h.Mode & 0o7777), UID: h.Uid, GID: h.Gid, Size: h.Size, Link: h.Linkname}
	switch h.Typeflag {
	case tar.TypeReg:
		e.Type, e.Link = File, ""
	case tar.TypeDir:
		e.Type, e.Link = Dir, ""
	case tar.TypeSymlink:
		e.Type = Symlink
	case tar.TypeLink:
		e.Type = Link
		if e.Link, err = j.cleanName(h.Linkname); err != nil {
			return Entry{}, err
		}
	default:
		return Entry{}, refuse("%q is %s: a backup holds files, directories and links only; leave it out",
			name, typeName(h.Typeflag))
	}
	return e, plausible(h, e)
}

// plausible refuses entries that contradict themselves, and files with special content.
func plausible(h *tar.Header, e Entry) error {
	switch {
	case e.Type != File && e.Size != 0:
		return refuse("%q is a %s with content", e.Path, e.Type)
	case e.Type != Dir && strings.HasSuffix(h.Name, "/"):
		return refuse("%q is a %s with the name of a directory", e.Path, e.Type)
	case e.Type != Dir && e.Path == ".":
		return refuse("the root of the archive is a %s", e.Type)
	case e.Size < 0 || e.UID < 0 || e.GID < 0:
		return refuse("%q has a negative size or owner", e.Path)
	case e.Type == Symlink && (e.Link == "" || len(e.Link) > maxPath || !readable(e.Link)):
		return refuse("%q is a symbolic link to nowhere: %.100q", e.Path, e.Link)
	}
	for key := range h.PAXRecords {
		switch {
		case strings.HasPrefix(key, "GNU.sparse."):
			return refuse("%q is a sparse file: make the archive without --sparse", e.Path)
		case key == "SCHILY.xattr.security.capability":
			return refuse("%q has file capabilities: make the archive without them", e.Path)
		}
	}
	return nil
}

func typeName(flag byte) string {
	switch flag {
	case tar.TypeChar, tar.TypeBlock:
		return "a device node"
	case tar.TypeFifo:
		return "a FIFO"
	case tar.TypeGNUSparse:
		return "a sparse file"
	case tar.TypeXGlobalHeader:
		return "a global header"
	}
	return fmt.Sprintf("of type %q", flag)
}

// cleanName returns a name in the manifest's form, or refuses it.
func (j *judge) cleanName(name string) (string, error) {
	switch {
	case name == "" || len(name) > maxPath:
		return "", refuse("%.100q is empty or longer than %d bytes", name, maxPath)
	case !readable(name):
		return "", refuse("the name %.100q is not UTF-8, or holds control characters: rename the file, or leave it out", name)
	case name[0] == '/':
		return "", refuse("%.100q is an absolute path: archive relative to the root directory (tar -C / …)", name)
	}
	depth := 0
	for part := range strings.SplitSeq(name, "/") {
		depth++
		switch {
		case part == "..":
			return "", refuse("%.100q leads out of the archive", name)
		case len(part) > maxPart:
			return "", refuse("%.100q holds a name longer than %d bytes", name, maxPart)
		case depth > j.limits.Depth:
			return "", refuse("%.100q lies more than %d directories deep; backup.WithLimits allows more", name, j.limits.Depth)
		}
	}
	return path.Clean(name), nil
}

// readable reports whether a name can be printed on one line.
func readable(name string) bool {
	return utf8.ValidString(name) && !strings.ContainsFunc(name, unicode.IsControl)
}

// place adds an entry to the tree, and refuses duplicates.
func (j *judge) place(e Entry) error {
	if at, ok := j.index[e.Path]; ok && (at != implied || e.Type != Dir) {
		return refuse("%q is a duplicate, or is also a directory", e.Path)
	}
	if e.Type == Link {
		at, ok := j.index[e.Link]
		if !ok || at == implied || j.entries[at].Type != File {
			return refuse("%q is a hard link to %.100q, which is not an earlier file in the archive", e.Path, e.Link)
		}
	}
	for dir := path.Dir(e.Path); dir != "."; dir = path.Dir(dir) {
		at, ok := j.index[dir]
		if ok && at != implied && j.entries[at].Type != Dir {
			return refuse("%q lies beneath %q, which is a %s", e.Path, dir, j.entries[at].Type)
		}
		if ok {
			break
		}
		j.index[dir] = implied
		j.names += 64 + int64(len(dir))
	}
	j.index[e.Path] = len(j.entries)
	j.names += 64 + int64(len(e.Path)+len(e.Link))
	if j.names > maxNames {
		return refuse("the names of the entries take more than %d bytes", maxNames)
	}
	return nil
}

// privileged refuses files with set-ID bits, unless AllowSetID permits them. On directories the bits are harmless. For a hard
// link, both names must be permitted.
func (j *judge) privileged(e Entry) error {
	mode := e.Mode
	if e.Type == Link {
		mode |= j.entries[j.index[e.Link]].Mode
	}
	if e.Type == Dir || mode&setID == 0 {
		return nil
	}
	for _, dir := range j.setID {
		if e.Path == dir || dir == "." || strings.HasPrefix(e.Path, dir+"/") {
			return nil
		}
	}
	return refuse("%q has mode %s and would run as its owner or group; leave it out, or allow it with backup.AllowSetID",
		e.Path, mode)
}

// compare refuses an entry that is not the next entry of the manifest.
func (j *judge) compare(got Entry) error {
	n := len(j.entries)
	if n == len(j.want) {
		return refuse("the archive contains %q, but the manifest ends after %d entries", got.Path, n)
	}
	want := j.want[n]
	got.SHA256 = want.SHA256 // known only after the content was read
	if got != want {
		return refuse("entry %d is %s, but the manifest has %s", n+1, describe(got), describe(want))
	}
	return nil
}

func describe(e Entry) string {
	s := fmt.Sprintf("%s %.200q mode %s owner %d:%d", e.Type, e.Path, e.Mode, e.UID, e.GID)
	if e.Link != "" {
		s += fmt.Sprintf(" to %.200q", e.Link)
	}
	if e.Type == File {
		s += fmt.Sprintf(" of %d bytes", e.Size)
	}
	return s
}

// finish makes the checks that need all entries.
func (j *judge) finish() error {
	if j.comp && len(j.entries) < len(j.want) {
		return refuse("the archive ends after %d entries, the manifest lists %d: %q is missing",
			len(j.entries), len(j.want), j.want[len(j.entries)].Path)
	}
	for _, e := range j.entries {
		if e.Type != Symlink {
			continue
		}
		inside, err := j.inside(e)
		if err != nil {
			return err
		}
		if !inside && !j.allowed(e) {
			return refuse("%q is a symbolic link to %.200q, which is not in the archive; "+
				"if this is intended, allow it with backup.LinksTo", e.Path, e.Link)
		}
	}
	return nil
}

// inside follows a symbolic link as the kernel would if the archive were the root directory, and reports whether it leads to an
// entry of the archive.
func (j *judge) inside(e Entry) (bool, error) {
	at, todo := follow(e)
	for hops := 0; len(todo) > 0; {
		if j.steps++; j.steps > maxWalk {
			return false, refuse("the symbolic links of the archive take too long to follow")
		}
		part := todo[0]
		todo = todo[1:]
		if part == "" || part == "." {
			continue
		}
		if part == ".." && at == "." {
			return false, refuse("%q is a symbolic link out of the archive: %.200q", e.Path, e.Link)
		}
		at = path.Join(at, part)
		if at == "." {
			continue
		}
		i, ok := j.index[at]
		if !ok {
			return false, nil
		}
		if i == implied || j.entries[i].Type == Dir || len(todo) == 0 {
			continue
		}
		hops++
		if j.entries[i].Type != Symlink || hops > maxHops {
			return false, nil
		}
		var first []string
		at, first = follow(j.entries[i])
		todo = append(first, todo...)
	}
	return at != "." || !path.IsAbs(e.Link), nil // "/" is all of the node
}

// follow returns the directory where a symbolic link starts, and the names of its target.
func follow(e Entry) (from string, names []string) {
	if path.IsAbs(e.Link) {
		return ".", strings.Split(e.Link, "/")
	}
	return path.Dir(e.Path), strings.Split(e.Link, "/")
}

// allowed reports whether LinksTo permits the link's target. The target is compared as text, because files outside the archive
// are unknown: a target with ".." after another name is not allowed.
func (j *judge) allowed(e Entry) bool {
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
	for _, dir := range j.linksTo {
		if target == dir || strings.HasPrefix(target, strings.TrimSuffix(dir, "/")+"/") {
			return true
		}
	}
	return false
}

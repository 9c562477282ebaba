package backup

import (
	"archive/tar"
	"fmt"
	"path"
	"strings"

	"github.com/ncnkit/lifecycle/internal/tarfile"
)

// validateEntry checks an entry before anything of it is written.
func (v *tarValidator) validateEntry(h tarfile.Header) (Entry, error) {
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

func (v *tarValidator) parseEntry(h tarfile.Header) (Entry, error) {
	name, err := v.validateAndCleanPath(h.Name)
	if err != nil {
		return Entry{}, err
	}

	e := Entry{Path: name, Mode: Mode(h.Mode & 0o7777), UID: h.Uid, GID: h.Gid, Size: h.Size, Link: h.Linkname}
	switch h.Typeflag {
	case tar.TypeReg:
		e.Type = File
		e.Link = ""
	case tar.TypeDir:
		e.Type = Dir
		e.Link = ""
	case tar.TypeFifo:
		e.Type = FIFO
		e.Link = ""
	case tar.TypeSymlink:
		e.Type = Symlink
	case tar.TypeLink:
		e.Type = Hardlink
		e.Link, err = v.validateAndCleanPath(h.Linkname)
		if err != nil {
			return Entry{}, err
		}
	default:
		return Entry{}, preconditionErrorf(
			"%q is %s, which a backup cannot hold: remove it, or move it out of the backup's paths",
			name, describeUnsupportedTarType(h.Header))
	}

	e.Sparse = h.Extents != nil
	attributes := h.Attributes()
	_, hasCapability := attributes[tarfile.Capability]
	needsFormat2 := e.Sparse || hasCapability
	if v.isPlainFormat && needsFormat2 {
		return Entry{}, preconditionErrorf("%q has holes or capabilities, which its format version excludes", name)
	}
	if len(attributes) > 0 && !v.isPlainFormat {
		if !attributes.HasValidACLs() {
			return Entry{}, preconditionErrorf("%q has a malformed ACL", name)
		}
		e.Attributes = attributes.Encode()
	}

	// These may be substrings of the pax header, and would keep the whole header in memory.
	e.Path, e.Link = strings.Clone(e.Path), strings.Clone(e.Link)
	return e, checkEntryConsistency(h.Header, e)
}

// checkEntryConsistency refuses entries that contradict themselves.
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
	return nil
}

func describeUnsupportedTarType(h *tar.Header) string {
	if h.Typeflag == tar.TypeChar && h.Devmajor == 0 && h.Devminor == 0 {
		return "an overlay whiteout (device node 0:0)"
	}
	switch h.Typeflag {
	case tar.TypeChar, tar.TypeBlock:
		return "a device node"
	case tar.TypeXGlobalHeader:
		return "a global header"
	}
	return fmt.Sprintf("of type %q", h.Typeflag)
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
			return "", preconditionErrorf("%.100q is more than %d directories deep (in Go, see backup.WithLimits)",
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
	at, isIndexed := v.index[e.Path]
	declaresImpliedDir := at == impliedDir && e.Type == Dir
	if isIndexed && !declaresImpliedDir {
		return preconditionErrorf("%q is a duplicate, or is also a directory", e.Path)
	}
	if e.Type == Hardlink {
		if target, ok := v.findEntry(e.Link); !ok || !target.Type.canBeHardLinked() {
			return preconditionErrorf("%q is a hard link to %.100q, which is not an earlier file in the archive",
				e.Path, e.Link)
		}
	}

	if err := v.addParentsToIndex(e); err != nil {
		return err
	}
	v.index[e.Path] = len(v.entries)

	v.nameMemory += indexOverhead + int64(len(e.Path)+len(e.Link)+len(e.Attributes))
	if v.nameMemory > maxNameMemory {
		return preconditionErrorf("the names and attributes of the entries take more than %d bytes", maxNameMemory)
	}
	return nil
}

// addParentsToIndex adds the directories that e implies, and refuses a parent of any other type.
func (v *tarValidator) addParentsToIndex(e Entry) error {
	for dir := path.Dir(e.Path); dir != "."; dir = path.Dir(dir) {
		if parent, ok := v.findEntry(dir); ok && parent.Type != Dir {
			return preconditionErrorf("%q lies beneath %q, which is a %s", e.Path, dir, parent.Type)
		}
		if _, isIndexed := v.index[dir]; isIndexed {
			break
		}

		v.index[dir] = impliedDir
		v.nameMemory += indexOverhead + int64(len(dir))
	}
	return nil
}

// findEntry returns the entry with the given path. An implied directory has none.
func (v *tarValidator) findEntry(name string) (Entry, bool) {
	at, ok := v.index[name]
	if !ok || at == impliedDir {
		return Entry{}, false
	}
	return v.entries[at], true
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

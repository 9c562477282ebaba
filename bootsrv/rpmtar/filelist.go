package rpmtar

import (
	"errors"
	"fmt"

	"github.com/ncnkit/lifecycle/internal/rpmfile"
)

// Tags of the header (rpm.org, "RPM Tags").
const (
	tagOldFilenames   = 1027
	tagFileSizes      = 1028
	tagFileModes      = 1030
	tagFileMtimes     = 1034
	tagFileDigests    = 1035
	tagFileLinkTos    = 1036
	tagFileFlags      = 1037
	tagFileUserName   = 1039
	tagFileGroupName  = 1040
	tagFileDevices    = 1095
	tagFileInodes     = 1096
	tagDirIndexes     = 1116
	tagBaseNames      = 1117
	tagDirNames       = 1118
	tagLongFileSizes  = 5008
	tagFileCaps       = 5010
	tagFileDigestAlgo = 5011
)

// Kinds of files, in the mode (inode(7)), and flags of a file (rpm.org, "RPM Tags", Fileflags).
const (
	modeType = 0o170000
	modeDir  = 0o040000
	modeFile = 0o100000
	modeLink = 0o120000
	modePerm = 0o007777

	flagMissingOK = 1 << 3
	flagGhost     = 1 << 6

	maxDepth = 256 // directories in a name
)

// file has the header's data of a file.
type file struct {
	name        string // relative to the root: "usr/bin/x"; empty for the root itself
	size        int64  // bytes; of a symbolic link, of its target
	mode        int64
	mtime       int64 // seconds since 1970
	user, group string
	digest      string // hexadecimal; may be empty
	link        string // the target of a symbolic link
	caps        string // in the form of cap_to_text(3)
	ghost       bool   // owned by the package, but not in the payload
	optional    bool
	links       *hardLinkGroup // nil for a file without hard links
}

// hardLinkGroup tracks the names of one file with hard links.
type hardLinkGroup struct {
	last    int    // index of the last name, which has the content in rpm's own format
	waiting []int  // indexes of names that were read before the content
	written string // the name that has the content in the tar
}

// fileList has the header's data of all files.
type fileList struct {
	files  []file
	byName map[string]int
	algo   uint64 // hash algorithm of the digests (RFC 4880, 9.4)
}

// readRPMFileList reads the files of a package from its header, and checks them before anything is
// written.
func (c Config) readRPMFileList(h rpmfile.Header) (*fileList, error) {
	names, err := c.readRPMFileNames(h)
	if err != nil {
		return nil, err
	}

	l := &fileList{files: make([]file, len(names)), byName: make(map[string]int, len(names)), algo: 1}
	if len(names) == 0 {
		return l, nil
	}
	for i, name := range names {
		clean, err := safeRelativePath(name)
		if err != nil {
			return nil, err
		}
		if _, isDuplicate := l.byName[clean]; isDuplicate {
			return nil, fmt.Errorf("it has %q twice", name)
		}
		l.files[i].name = clean
		l.byName[clean] = i
	}

	if err := c.readNumericAttributes(h, l); err != nil {
		return nil, err
	}
	if err := c.readStringAttributes(h, l); err != nil {
		return nil, err
	}
	if h.HasTag(tagFileDigestAlgo) {
		// rpm has one, other tools one per file
		algo, err := h.Uints(tagFileDigestAlgo, min(h.ValueCount(tagFileDigestAlgo), len(names)))
		if err != nil || len(algo) == 0 {
			return nil, errors.New("its header does not name the digest algorithm")
		}
		l.algo = algo[0]
	}

	if err := l.groupHardLinks(h); err != nil {
		return nil, err
	}
	return l, l.checkSafeToExtract(c.MaxBytes)
}

// readRPMFileNames returns the original names of the files.
func (c Config) readRPMFileNames(h rpmfile.Header) ([]string, error) {
	tag := uint32(tagBaseNames)
	if !h.HasTag(tag) {
		tag = tagOldFilenames
	}
	if !h.HasTag(tag) {
		return nil, nil // a package without files, which only requires others
	}

	n := h.ValueCount(tag)
	if n > c.MaxEntries {
		return nil, fmt.Errorf("it has %d files, more than %d (in Go, Config.MaxEntries)", n, c.MaxEntries)
	}
	bases, err := c.readRPMStringTag(h, tag, n)
	if err != nil {
		return nil, err
	}
	if tag == tagOldFilenames { // these names include their directories
		return bases, nil
	}
	return c.prependDirNames(h, bases)
}

// prependDirNames turns the files' base names into full names, in place.
func (c Config) prependDirNames(h rpmfile.Header, bases []string) ([]string, error) {
	n := h.ValueCount(tagDirNames)
	if n > len(bases) {
		return nil, fmt.Errorf("it has more directories than files: %d", n)
	}
	dirs, err := c.readRPMStringTag(h, tagDirNames, n)
	if err != nil {
		return nil, err
	}
	dirIndexes, err := h.Uints(tagDirIndexes, len(bases))
	if err != nil {
		return nil, err
	}

	var total int64
	for i, base := range bases {
		if dirIndexes[i] >= uint64(len(dirs)) {
			return nil, fmt.Errorf("file %q is in no directory", base)
		}

		bases[i] = dirs[dirIndexes[i]] + base
		total += int64(len(bases[i]))
		if len(bases[i]) > c.MaxNameBytes {
			return nil, fmt.Errorf("a name has %d bytes, more than %d (in Go, Config.MaxNameBytes)", len(bases[i]),
				c.MaxNameBytes)
		}
		if total > c.MaxHeaderBytes {
			return nil, fmt.Errorf("its names have more than %d bytes (in Go, Config.MaxHeaderBytes)", c.MaxHeaderBytes)
		}
	}
	return bases, nil
}

// readRPMStringTag returns the n strings of a tag, or an error if one is too long.
func (c Config) readRPMStringTag(h rpmfile.Header, tag uint32, n int) ([]string, error) {
	texts, err := h.Strings(tag, n)
	for _, text := range texts {
		if len(text) > c.MaxNameBytes {
			return nil, fmt.Errorf("tag %d of its header has a name of %d bytes, more than the %d of "+
				"Config.MaxNameBytes", tag, len(text), c.MaxNameBytes)
		}
	}
	return texts, err
}

// readNumericAttributes sets the sizes, modes, times and flags of the files. The header has one
// array per attribute.
func (c Config) readNumericAttributes(h rpmfile.Header, l *fileList) error {
	sizes := uint32(tagFileSizes)
	if h.HasTag(tagLongFileSizes) {
		sizes = tagLongFileSizes
	}
	attributes := []struct {
		tag uint32
		set func(*file, uint64) error
	}{
		{sizes, func(f *file, v uint64) error {
			f.size = int64(v)
			if f.size < 0 || f.size > c.MaxBytes {
				return fmt.Errorf("%q has more than %d bytes (in Go, Config.MaxBytes)", f.name, c.MaxBytes)
			}
			return nil
		}},
		{tagFileModes, func(f *file, v uint64) error { f.mode = int64(v & 0xffff); return nil }},
		{tagFileMtimes, func(f *file, v uint64) error { f.mtime = int64(v & 0xffffffff); return nil }},
		{tagFileFlags, func(f *file, v uint64) error {
			f.ghost = v&flagGhost != 0
			f.optional = v&flagMissingOK != 0
			return nil
		}},
	}

	for _, a := range attributes {
		values, err := h.Uints(a.tag, len(l.files))
		if err != nil {
			return err
		}
		for i, v := range values {
			if err := a.set(&l.files[i], v); err != nil {
				return err
			}
		}
	}
	return nil
}

// readStringAttributes sets the owners, link targets, digests and capabilities of the files.
func (c Config) readStringAttributes(h rpmfile.Header, l *fileList) error {
	attributes := []struct {
		tag      uint32
		optional bool
		field    func(*file) *string
	}{
		{tag: tagFileUserName, field: func(f *file) *string { return &f.user }},
		{tag: tagFileGroupName, field: func(f *file) *string { return &f.group }},
		{tag: tagFileLinkTos, field: func(f *file) *string { return &f.link }},
		{tag: tagFileDigests, optional: true, field: func(f *file) *string { return &f.digest }},
		{tag: tagFileCaps, optional: true, field: func(f *file) *string { return &f.caps }},
	}

	for _, a := range attributes {
		if a.optional && !h.HasTag(a.tag) {
			continue
		}
		values, err := c.readRPMStringTag(h, a.tag, len(l.files))
		if err != nil {
			return err
		}
		for i, v := range values {
			*a.field(&l.files[i]) = v
		}
	}
	return nil
}

// groupHardLinks finds the hard links: regular files with the same device and inode.
func (l *fileList) groupHardLinks(h rpmfile.Header) error {
	if !h.HasTag(tagFileInodes) {
		return nil
	}

	inodes, err := h.Uints(tagFileInodes, len(l.files))
	if err != nil {
		return err
	}
	devices := make([]uint64, len(l.files))
	if h.HasTag(tagFileDevices) {
		if devices, err = h.Uints(tagFileDevices, len(l.files)); err != nil {
			return err
		}
	}

	type inode struct{ device, inode uint64 }
	first := map[inode]int{}
	for i := range l.files {
		f := &l.files[i]
		if f.mode&modeType != modeFile || f.ghost || inodes[i] == 0 {
			continue
		}

		at := inode{devices[i], inodes[i]}
		k, seen := first[at]
		if !seen {
			first[at] = i
			continue
		}
		if l.files[k].size != f.size {
			continue // the tool that built the package did not set unique inodes
		}

		if l.files[k].links == nil {
			l.files[k].links = &hardLinkGroup{}
		}
		f.links = l.files[k].links
		f.links.last = i
	}
	return nil
}

package files

import (
	"archive/tar"
	"bufio"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/deadline"
	"github.com/ncnkit/lifecycle/internal/tarfile"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// This file compares the files on a node with the entries of a manifest.

// fileStat is the output of checksums.sh for a path.
type fileStat struct {
	modeAndOwner string // MODE:UID:GID, with the mode in hexadecimal
	sum          string // checksum of the content, or of the target of a symbolic link
}

// isDir reports whether the path is a directory. The mode's first digit is the type; see inode(7).
func (f fileStat) isDir() bool { return strings.HasPrefix(f.modeAndOwner, "4") }

func (f fileStat) isFile() bool { return strings.HasPrefix(f.modeAndOwner, "8") }

// manifestPaths returns the paths of all entries of a manifest.
func manifestPaths(m backup.Manifest) []string {
	var all []string
	for _, e := range m.Entries {
		all = append(all, e.Path)
	}
	return all
}

// statPaths reads the state of these paths on the node. Missing paths are left out.
func (b Backup) statPaths(ctx context.Context, paths []string) (map[string]fileStat, error) {
	return b.statEntries(ctx, backup.Manifest{}, paths)
}

// statBatch is the number of paths per run of checksums.sh. Even with the longest paths, one batch
// stays within the output limit, so a backup of any size can be restored.
const statBatch = 20_000

// statEntries is like statPaths, with sums that can be compared with those in m, and a timeout that
// allows for files as large as those in m.
func (b Backup) statEntries(ctx context.Context, m backup.Manifest, paths []string) (map[string]fileStat, error) {
	isSparse := map[string]bool{}
	for _, e := range m.Entries {
		linksToSparseFile := e.Type == backup.Hardlink && isSparse[e.Link]
		if e.Sparse || linksToSparseFile {
			isSparse[e.Path] = true
		}
	}
	all, err := b.statSparseFiles(ctx, m, slices.DeleteFunc(slices.Clone(paths), func(name string) bool {
		return !isSparse[name]
	}))
	if err != nil {
		return nil, err
	}

	paths = slices.DeleteFunc(slices.Clone(paths), func(name string) bool { return isSparse[name] })
	for batch := range slices.Chunk(paths, statBatch) {
		cmd := machine.ScriptCommand("ncn.checksums", machine.PrefixWithCount(batch)...)
		listing, err := b.examineFiles(ctx, stallTimeout(m), cmd)
		if err != nil {
			return nil, err
		}
		if err := addStats(all, batch, listing); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// statSparseFiles is like statPaths for sparse files. It downloads them with tar and hashes them on
// the controller, because sha256sum on the node would read every hole.
func (b Backup) statSparseFiles(ctx context.Context, m backup.Manifest, paths []string) (map[string]fileStat, error) {
	all := map[string]fileStat{}
	if len(paths) == 0 {
		return all, nil
	}

	isRequested := newPathSet(paths)
	read := func(fromNode io.Reader) error {
		r := bufio.NewReaderSize(fromNode, copyBufferSize)
		if _, err := readACLPreamble(r); err != nil {
			return err
		}

		const maxGrowth = 256 << 30 // bytes; a node must not send forever
		for archive := tarfile.NewReader(io.LimitReader(r, m.Bytes+maxGrowth)); ; {
			h, err := archive.Next()
			if errors.Is(err, io.EOF) {
				_, err = io.Copy(io.Discard, io.LimitReader(r, maxTarPadding))
				return err
			}
			if err != nil {
				return err
			}
			if name := path.Clean(h.Name); isRequested[name] {
				if all[strings.Clone(name)], err = statTarEntry(h, archive, all); err != nil {
					return err
				}
			}
		}
	}
	err := deadline.Transfer(ctx, "reading the node's files", stallTimeout(m), func(ctx context.Context) error {
		_, err := pipeTar(ctx, func(w io.Writer) (tarReport, error) { return b.streamTarFromNode(ctx, paths, w) }, read)
		return err
	})
	return all, err
}

// statTarEntry returns the state of a path at which the backup has a sparse file.
func statTarEntry(h tarfile.Header, data io.Reader, earlier map[string]fileStat) (fileStat, error) {
	e := backup.Entry{Mode: backup.Mode(h.Mode & 0o7777), UID: h.Uid, GID: h.Gid}
	switch h.Typeflag {
	case tar.TypeReg:
		sum, err := h.SparseDigest(data)
		return newFileStat(0x8000, e, sum), err
	case tar.TypeLink:
		return earlier[path.Clean(h.Linkname)], nil
	case tar.TypeDir:
		return newFileStat(0x4000, e, "-"), nil
	}
	return newFileStat(0, e, "-"), nil
}

// newFileStat returns the state of an entry. kind is the file type in its mode; see inode(7).
func newFileStat(kind uint32, e backup.Entry, sum string) fileStat {
	return fileStat{fmt.Sprintf("%04x:%d:%d", kind|uint32(e.Mode), e.UID, e.GID), sum}
}

// addStats parses the output of checksums.sh into all. It copies only the requested entries, so
// that a node cannot exhaust the controller's memory over many batches.
func addStats(all map[string]fileStat, paths []string, listing string) error {
	const maxStatLength = 128 // a mode, two IDs and a SHA-256 sum
	isRequested := map[string]bool{}
	for _, name := range paths {
		isRequested[name] = true
	}

	for line := range strings.Lines(listing) {
		modeAndOwner, rest, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		sum, name, _ := strings.Cut(rest, " ")
		if modeAndOwner == "absent" || !isRequested[name] {
			continue
		}
		if len(modeAndOwner)+len(sum) > maxStatLength {
			return lifecycle.Precondition.Errorf("the checksum of /%s is malformed; check sha256sum on the node", name)
		}
		all[strings.Clone(name)] = fileStat{strings.Clone(modeAndOwner), strings.Clone(sum)}
	}
	return nil
}

// expectedStats returns what checksums.sh prints for the restored entries of a manifest.
func expectedStats(m backup.Manifest) map[string]fileStat {
	expected := map[string]fileStat{}
	for _, e := range m.Entries {
		switch e.Type {
		case backup.File:
			expected[e.Path] = newFileStat(0x8000, e, e.SHA256)
		case backup.Dir:
			expected[e.Path] = newFileStat(0x4000, e, "-")
		case backup.FIFO:
			expected[e.Path] = newFileStat(0x1000, e, "-")
		case backup.Symlink:
			expected[e.Path] = newFileStat(0xa000, e, fmt.Sprintf("%x", sha256.Sum256([]byte(e.Link))))
		case backup.Hardlink:
			expected[e.Path] = expected[e.Link]
		}
	}
	return expected
}

// findDifferingPath returns the first path on the node that differs from the manifest, or "". It
// starts with a small batch, because before a restore a difference is usually easy to find. A file
// with an ACL also matches if it has the restricted mode that it gets on a node without ACLs.
func (b Backup) findDifferingPath(ctx context.Context, m backup.Manifest) (string, error) {
	const firstBatch = 200
	paths := manifestPaths(m)
	expected := expectedStats(m)
	withoutACLs := expected
	if hasAttributes(m) {
		narrowed := backup.Manifest{Entries: slices.Clone(m.Entries)}
		for i, e := range m.Entries {
			narrowed.Entries[i].Mode = modeWithoutACL(e)
		}
		withoutACLs = expectedStats(narrowed)
	}

	split := min(firstBatch, len(paths))
	for _, batch := range [][]string{paths[:split], paths[split:]} {
		onNode, err := b.statEntries(ctx, m, batch)
		if err != nil {
			return "", err
		}
		for _, name := range batch {
			if onNode[name] != expected[name] && onNode[name] != withoutACLs[name] {
				return name, nil
			}
		}
	}
	return "", nil
}

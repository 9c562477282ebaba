package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/tarfile"
)

// Extract unpacks the backup under prefix into dir, for inspection, and returns the entries that it
// wrote. dir must be empty or not exist. Extract never writes outside dir, even if another process
// modifies dir concurrently. Ownership, set-ID bits, [Entry].Attributes, and group and other
// permissions are not restored, so that secrets stay private. Named pipes, symbolic links that are
// absolute or leave the archive, and hard links to symbolic links are skipped.
//
// Errors are those of [Restore], Precondition when dir is not empty or is world-writable, and
// Unavailable when dir cannot be written. After an error, dir may contain some of the files.
func Extract(ctx context.Context, store Store, prefix, dir string, opts ...Option) ([]Entry, error) {
	parsed, err := checkStoreAndParsePrefix(store, prefix)
	if err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	if dir == "" {
		err := lifecycle.Invalid.Errorf("the target directory is not set: pass its path")
		return nil, lifecycle.Wrap(err, parsed.host)
	}

	written, err := extractBackup(ctx, store, prefix, parsed, dir, newOptions(opts))
	return written, lifecycle.Wrap(err, parsed.host)
}

func extractBackup(
	ctx context.Context, store Store, prefix string, parsed parsedPrefix, dir string, o options,
) ([]Entry, error) {
	ex := &extractor{}
	unpack := func(_ context.Context, r io.Reader, m Manifest) error {
		root, err := openExtractDir(dir)
		if err != nil {
			return err
		}
		defer root.Close()

		ex.root = root
		return ex.unpackTar(r, m, o)
	}

	_, err := restoreBackup(ctx, store, prefix, parsed, unpack, o)
	return ex.written, err
}

func openExtractDir(dir string) (*os.Root, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, newUnwritableError(err)
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, newUnwritableError(err)
	}
	if err := checkPrivateEmptyDir(root, dir); err != nil {
		return nil, errors.Join(err, root.Close())
	}
	return root, nil
}

// checkPrivateEmptyDir checks that the opened directory is private and empty.
func checkPrivateEmptyDir(root *os.Root, dir string) error {
	info, err := root.Stat(".")
	if err != nil {
		return newUnwritableError(err)
	}
	if info.Mode().Perm()&0o002 != 0 {
		return preconditionErrorf("%s is world-writable, but the files are secret: name another directory", dir)
	}

	names, err := fs.ReadDir(root.FS(), ".")
	if err != nil {
		return newUnwritableError(err)
	}
	if len(names) > 0 {
		return preconditionErrorf("%s is not empty: name another directory", dir)
	}
	return nil
}

func newUnwritableError(err error) error {
	return lifecycle.Unavailable.Errorf("the directory cannot be written: %w", err)
}

// extractor unpacks one archive. Symbolic links are created last, so that no file can be written
// through them.
type extractor struct {
	root    *os.Root
	written []Entry
}

func (ex *extractor) unpackTar(r io.Reader, m Manifest, o options) error {
	tree := newTarValidator(o, io.Discard).indexValidatedEntries(m.Entries)
	tr := tarfile.NewReader(r)
	for i := 0; ; i++ {
		h, err := tr.Next()
		if err == io.EOF {
			return ex.createSymlinks(tree)
		}
		if err != nil {
			return err
		}
		if i >= len(m.Entries) {
			return fmt.Errorf("the archive has more entries than the manifest, from entry %d", i+1)
		}

		e := m.Entries[i]
		if e.Type == Hardlink && tree.entries[tree.index[e.Link]].Type == Symlink {
			continue
		}
		if err := ex.writeEntry(e, h, tr); err != nil {
			return fmt.Errorf("%s: %w", h.Name, err)
		}
	}
}

// createSymlinks creates the relative symbolic links that stay inside the archive.
func (ex *extractor) createSymlinks(tree *tarValidator) error {
	for _, e := range tree.entries {
		if e.Type != Symlink || path.IsAbs(e.Link) {
			continue
		}
		if inside, _ := tree.resolvesInsideArchive(e); !inside { // also skips a link that cannot be resolved
			continue
		}

		if err := ex.root.Symlink(e.Link, e.Path); err != nil {
			return newUnwritableError(err)
		}
		ex.written = append(ex.written, e)
	}
	return nil
}

// indexValidatedEntries adds entries that were validated before to the index.
func (v *tarValidator) indexValidatedEntries(entries []Entry) *tarValidator {
	for _, e := range entries {
		_ = v.addToIndex(e)
		v.entries = append(v.entries, e)
	}
	return v
}

func (ex *extractor) writeEntry(e Entry, h tarfile.Header, content io.Reader) error {
	err := ex.makeDirs(path.Dir(e.Path))
	if err != nil {
		return newUnwritableError(err)
	}

	switch e.Type {
	case Symlink, FIFO:
		return nil
	case Dir:
		err = ex.makeDirs(e.Path)
	case Hardlink:
		err = ex.root.Link(e.Link, e.Path)
	case File:
		err = ex.writeFile(e, h, content)
	}
	if err != nil {
		return newUnwritableError(err)
	}

	ex.written = append(ex.written, e)
	return nil
}

func (ex *extractor) makeDirs(dir string) error { return ex.root.MkdirAll(dir, 0o700) }

func (ex *extractor) writeFile(e Entry, h tarfile.Header, content io.Reader) (err error) {
	f, err := ex.root.OpenFile(e.Path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, fs.FileMode(e.Mode)&0o700)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()

	for _, extent := range h.DataExtents() {
		if _, err := io.CopyN(io.NewOffsetWriter(f, extent.Offset), content, extent.Length); err != nil {
			return err
		}
	}
	return f.Truncate(e.Size)
}

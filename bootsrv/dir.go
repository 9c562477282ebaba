package bootsrv

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/fileinfo"
	"github.com/ncnkit/lifecycle/internal/atomicfile"
)

// tempFilePrefix begins the names of files that [Dir.Store] writes. No such file is ever served.
const tempFilePrefix = ".keep-"

// Dir is a [Content] in a directory, and a [Storer] if the directory is writable. Set HardLinks
// before the first use. After that, a Dir is safe for concurrent use, even by several
// processes.
//
// Dir serves only regular files, and follows relative links that stay inside the directory. Other
// links, devices, FIFOs, sockets, and names with an element that begins with a dot are NotFound. So
// are files with several hard links, because another link may be outside the directory; see
// HardLinks.
//
// Errors: NotFound as above, which wraps [syscall.EMLINK] if hard links are the cause; Invalid for
// an empty path; Unavailable when the file system fails or denies access, so that booting nodes
// retry; Canceled or Timeout when the context ended.
type Dir struct {
	path      string
	HardLinks bool // serve files with several hard links too
}

var (
	_ Content = (*Dir)(nil)
	_ Storer  = (*Dir)(nil)
)

// NewDir returns the content of the directory at path, and does no I/O. Each call opens the
// directory again, so the directory may be replaced, or created later.
func NewDir(path string) *Dir { return &Dir{path: path} }

// Open opens a regular file.
func (d *Dir) Open(ctx context.Context, name string) (*File, error) {
	f, err := d.openFile(ctx, name)
	if err != nil {
		return nil, lifecycle.Wrap(d.classifyError(name, err), "")
	}
	return f, nil
}

func (d *Dir) openFile(ctx context.Context, name string) (*File, error) {
	if !isServableName(name) {
		return nil, fileNotFoundError(name)
	}

	root, err := d.openRoot(ctx)
	if err != nil {
		return nil, err
	}
	defer root.Close()

	// Check the file before opening it, because opening a device can have side effects.
	info, err := root.Stat(name)
	if err != nil {
		return nil, err
	}
	if err := d.checkServable(root, name, info); err != nil {
		return nil, err
	}

	// The file may have been replaced by a FIFO, so open it without blocking, and check it again.
	f, err := root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	if info, err = f.Stat(); err == nil {
		err = d.checkServable(root, name, info)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}

	return &File{Body: f, Size: info.Size(), Modified: info.ModTime(), Version: fileinfo.Version(info)}, nil
}

// isServableName reports whether a file of this name may be served.
func isServableName(name string) bool {
	return fs.ValidPath(name) && name[0] != '.' && !strings.Contains(name, "/.") && strings.IndexByte(name, 0) < 0
}

func (d *Dir) openRoot(ctx context.Context) (*os.Root, error) {
	if d.path == "" {
		return nil, lifecycle.Invalid.Errorf("bootsrv.Dir.Path is empty: name a directory")
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}

	root, err := os.OpenRoot(d.path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) { // not NotFound: the file may exist
		return nil, lifecycle.Unavailable.Errorf("the directory %s does not exist: mount or create it: %w", d.path, err)
	}
	return root, err
}

// checkServable returns nil if Dir serves the file, and otherwise the reason. Hard links to
// temporary files of [Dir.Store] are not counted. They remain when Store is killed before it
// removes the temporary name.
func (d *Dir) checkServable(root *os.Root, name string, info fs.FileInfo) error {
	if !info.Mode().IsRegular() {
		return fileNotFoundError(name)
	}
	links := fileinfo.HardLinkCount(info)
	if links <= 1 || d.HardLinks {
		return nil
	}

	for _, e := range readDirEntries(root, path.Dir(name)) {
		other, err := e.Info()
		if err == nil && strings.HasPrefix(e.Name(), tempFilePrefix) && os.SameFile(info, other) {
			links--
		}
	}

	if links > 1 {
		return lifecycle.NotFound.Errorf("%s has %w, and its other hard links may be outside the directory: "+
			"copy the file (in Go, see bootsrv.Dir.HardLinks)", name, syscall.EMLINK)
	}
	return nil
}

func readDirEntries(root *os.Root, dir string) []fs.DirEntry {
	f, err := root.Open(dir)
	if err != nil {
		return nil
	}
	defer f.Close()
	list, _ := f.ReadDir(-1)
	return list
}

// List returns the names of the regular files directly in dir that Open would open.
func (d *Dir) List(ctx context.Context, dir string) ([]string, error) {
	names, err := d.listFiles(ctx, dir)
	if err = d.classifyError(dir, err); errors.Is(err, lifecycle.NotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	return names, nil
}

func (d *Dir) listFiles(ctx context.Context, dir string) ([]string, error) {
	if dir != "." && !isServableName(dir) {
		return nil, nil
	}

	root, err := d.openRoot(ctx)
	if err != nil {
		return nil, err
	}
	defer root.Close()

	info, err := root.Stat(dir)
	if err != nil {
		return nil, err
	}
	if !info.IsDir() { // opening a FIFO would block
		return nil, nil
	}

	f, err := root.Open(dir)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	list, err := f.ReadDir(-1)
	if err != nil {
		return nil, err
	}

	var names []string
	for _, e := range list {
		name := path.Join(dir, e.Name())
		if !isServableName(name) {
			continue
		}
		if info, err := root.Stat(name); err == nil && d.checkServable(root, name, info) == nil {
			names = append(names, e.Name())
		}
	}
	slices.Sort(names)
	return names, ctx.Err()
}

// classifyError returns an error of the file system with a kind, and with advice for the operator.
func (d *Dir) classifyError(name string, err error) error {
	var known *lifecycle.Error
	var errno syscall.Errno
	switch {
	case err == nil || errors.As(err, &known) || errors.Is(err, context.Canceled) ||
		errors.Is(err, context.DeadlineExceeded):
		return err
	case errors.Is(err, fs.ErrPermission):
		return lifecycle.Unavailable.Errorf(
			"the server's user has no permission for %s in %s: change its owner or mode: %w", name, d.path, err)
	case errors.Is(err, syscall.ENOSPC):
		return lifecycle.Unavailable.Errorf("no space left in %s: free some disk space: %w", d.path, err)
	case strings.HasSuffix(err.Error(), "path escapes from parent"): // package os does not export this error
		return fileNotFoundError(name)
	case !errors.As(err, &errno):
		return lifecycle.Unavailable.Errorf("cannot access the directory %s: %w", d.path, err)
	}

	switch errno {
	case syscall.ENOENT, syscall.ENOTDIR, syscall.EISDIR, syscall.ELOOP, syscall.ENAMETOOLONG, syscall.EINVAL,
		syscall.ENXIO:
		return fileNotFoundError(name)
	}
	return lifecycle.Unavailable.Errorf("cannot access the directory %s: check its disk: %w", d.path, err)
}

func fileNotFoundError(name string) error {
	return lifecycle.NotFound.Errorf("there is no file %s", name)
}

// Store stores the output of write under name, world-readable. Store writes a temporary file, syncs
// the file, and links it to name. If name exists already, Store leaves the existing file, and
// returns no error. If name exists before the call, Store does not call write. The returned error
// wraps that of write. The file system must support hard links.
func (d *Dir) Store(ctx context.Context, name string, write func(io.Writer) error) error {
	return lifecycle.Wrap(d.classifyError(name, d.storeFile(ctx, name, write)), "")
}

func (d *Dir) storeFile(ctx context.Context, name string, write func(io.Writer) error) error {
	if !isServableName(name) {
		return fileNotFoundError(name)
	}

	root, err := d.openRoot(ctx)
	if err != nil {
		return err
	}
	defer root.Close()

	err = atomicfile.Create(root, name, path.Join(path.Dir(name), tempFilePrefix), 0o644, func(f *os.File) error {
		out := &errorRecordingWriter{ctx: ctx, f: f}
		if err := write(out); err != nil && out.err == nil {
			return lifecycle.KindOf(err).Errorf("the file was not stored: %w", err)
		}
		return cmp.Or(out.err, ctx.Err()) // even if write ignored or replaced the error
	})
	if errors.Is(err, atomicfile.ErrExists) {
		return nil
	}
	return err
}

// errorRecordingWriter records errors of the disk and the context, because the write function of
// [Dir.Store] might not return them.
type errorRecordingWriter struct {
	ctx context.Context
	f   *os.File
	err error
}

func (w *errorRecordingWriter) Write(p []byte) (int, error) {
	if w.err == nil {
		w.err = w.ctx.Err()
	}
	if w.err != nil {
		return 0, w.err
	}

	n, err := w.f.Write(p)
	w.err = err
	return n, err
}

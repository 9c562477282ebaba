package fakessh

import (
	"bytes"
	"context"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
	"syscall"
	"time"

	"mvdan.cc/sh/v3/interp"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
)

// openFile opens a file on the machine for a redirection.
func (sh *shell) openFile(ctx context.Context, name string, flag int, _ fs.FileMode) (io.ReadWriteCloser, error) {
	name = resolvePath(interp.HandlerCtx(ctx).Dir, name)
	if flag&(os.O_WRONLY|os.O_RDWR) == 0 {
		return sh.openFileAsPipe(name)
	}
	if name == "/dev/null" {
		return devNull{}, nil
	}
	if err := sh.system.CreateFile(name, sh.applyUmask(0o666), flag&os.O_TRUNC != 0); err != nil {
		return nil, err
	}
	return &appendWriter{machine: sh.machine, name: name}, nil
}

// openFileAsPipe returns the file's content as a real pipe, which the interpreter requires for
// standard input. Closing the pipe ends the goroutine that writes to it.
func (sh *shell) openFileAsPipe(name string) (io.ReadWriteCloser, error) {
	var data []byte
	if name != "/dev/null" {
		var err error
		if data, err = sh.machine.ReadFile(name); err != nil {
			return nil, asPathError(err, "open", name)
		}
	}

	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	go func() {
		_, _ = io.Copy(w, bytes.NewReader(data))
		_ = w.Close()
	}()
	return r, nil
}

// asPathError returns err as an *fs.PathError, which the interpreter expects for a file that cannot
// be opened.
func asPathError(err error, op, name string) error {
	if pe, ok := err.(*fs.PathError); ok { //nolint:errorlint // the interpreter asserts the type too
		return pe
	}
	return &fs.PathError{Op: op, Path: name, Err: err}
}

func (sh *shell) applyUmask(m fs.FileMode) fs.FileMode { return m &^ fs.FileMode(sh.umask.Load()) }

func (sh *shell) handleStat(_ context.Context, name string, follow bool) (fs.FileInfo, error) {
	if follow {
		return statFile(sh.machine, name)
	}
	return lstatFile(sh.machine, name)
}

// statFile describes a file, following symbolic links.
func statFile(m *fakes.Machine, name string) (fs.FileInfo, error) {
	name = path.Clean(name)
	if name == "/dev/null" {
		return fileInfo{name, fakes.File{Mode: fs.ModeDevice | fs.ModeCharDevice | 0o666}}, nil
	}

	f, err := m.Stat(name)
	if err != nil {
		return nil, asPathError(err, "stat", name)
	}
	return fileInfo{name, f}, nil
}

// lstatFile is statFile without following a symbolic link at the end of the path.
func lstatFile(m *fakes.Machine, name string) (fs.FileInfo, error) {
	name = path.Clean(name)
	if f, err := fakeaccess.MachineOf(m).Lstat(name); err == nil && name != "/dev/null" {
		return fileInfo{name, f}, nil
	}
	return statFile(m, name) // also knows devices and kernel files
}

// followLinks returns the path that the symbolic links at the end of an absolute path lead to.
func (sh *shell) followLinks(name string) string {
	const maxLinks = 40 // as in path_resolution(7)
	for range maxLinks {
		f, _ := sh.system.Lstat(name) // the caller reports a missing file
		if f.Mode&fs.ModeSymlink == 0 {
			break
		}
		name = resolvePath(path.Dir(name), f.Link)
	}
	return name
}

func isDir(m *fakes.Machine, name string) bool {
	info, err := statFile(m, name)
	return err == nil && info.IsDir()
}

// checkFileExists permits all access to existing files, because the user is root.
func (sh *shell) checkFileExists(_ context.Context, name string, _ interp.AccessMode) error {
	_, err := statFile(sh.machine, name)
	return err
}

func (sh *shell) readDir(_ context.Context, name string) ([]fs.DirEntry, error) {
	name = path.Clean(name)
	var entries []fs.DirEntry
	for _, file := range sh.machine.ListPathsUnder(name) {
		if file == name || path.Dir(file) != name {
			continue
		}
		if fi, err := lstatFile(sh.machine, file); err == nil {
			entries = append(entries, fs.FileInfoToDirEntry(fi))
		}
	}

	if entries == nil {
		if _, err := statFile(sh.machine, name); err != nil {
			return nil, err
		}
	}
	return entries, nil
}

// resolvePath makes a path absolute.
func resolvePath(dir, name string) string {
	if name == "" {
		return ""
	}
	if !strings.HasPrefix(name, "/") {
		name = dir + "/" + name
	}
	return path.Clean(name)
}

type fileInfo struct {
	path string
	file fakes.File
}

func (i fileInfo) Name() string       { return path.Base(i.path) }
func (i fileInfo) Size() int64        { return int64(len(i.file.Data)) }
func (i fileInfo) Mode() fs.FileMode  { return i.file.Mode }
func (i fileInfo) ModTime() time.Time { return i.file.ModTime }
func (i fileInfo) IsDir() bool        { return i.file.Mode.IsDir() }
func (i fileInfo) Sys() any           { return nil }

// appendWriter appends to a file on the machine. A writer still works after Close, because
// another process may have inherited the file.
type appendWriter struct {
	machine *fakes.Machine
	name    string
}

func (w *appendWriter) Read([]byte) (int, error) {
	return 0, &fs.PathError{Op: "read", Path: w.name, Err: syscall.EBADF}
}

func (w *appendWriter) Write(p []byte) (int, error) {
	if err := fakeaccess.MachineOf(w.machine).AppendToFile(w.name, p); err != nil {
		return 0, err
	}
	return len(p), nil
}

func (w *appendWriter) Close() error { return nil }

type devNull struct{}

func (devNull) Read([]byte) (int, error)    { return 0, io.EOF }
func (devNull) Write(p []byte) (int, error) { return len(p), nil }
func (devNull) Close() error                { return nil }

package bootsrv

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"path"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/atomicfile"
)

// Keep stores the output of write under name, readable for everybody. Keep writes a temporary file, syncs the file, and links
// it to name. If name exists already, Keep leaves the existing file, and returns no error. If name exists from the start, Keep
// does not call write. The returned error wraps that of write. The file system must support hard links.
func (d *Dir) Keep(ctx context.Context, name string, write func(io.Writer) error) error {
	return lifecycle.Wrap(d.classifyError(name, d.storeFile(ctx, name, write)), "bootsrv.Dir.Keep", "")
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

// errorRecordingWriter records errors of the disk and the context, because the write function of [Dir.Store] might not return them.
type errorRecordingWriter struct {
	ctx context.Context
	f   *os.File
	err error
}

func (k *errorRecordingWriter) Write(p []byte) (int, error) {
	if k.err == nil {
		k.err = k.ctx.Err()
	}
	if k.err != nil {
		return 0, k.err
	}
	n, err := k.f.Write(p)
	k.err = err
	return n, err
}

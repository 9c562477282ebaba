package bootsrv

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io/fs"
	"path"

	"github.com/ncnkit/lifecycle"
)

// NewFS returns a [Content] for small files in memory, such as those of an embed.FS or a
// fstest.MapFS. Open reads the whole file. For a directory, use [NewDir], which checks links.
func NewFS(files fs.FS) Content { return fsContent{files} }

type fsContent struct{ files fs.FS }

type memoryBody struct{ *bytes.Reader }

// Close does nothing.
func (memoryBody) Close() error { return nil }

// Open implements [Content].
func (c fsContent) Open(ctx context.Context, name string) (*File, error) {
	if c.files == nil {
		return nil, errNilFS()
	}
	if err := ctx.Err(); err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	if !isServableName(name) {
		return nil, fileNotFoundError(name)
	}

	info, err := fs.Stat(c.files, name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, fileNotFoundError(name)
	case err != nil:
		return nil, lifecycle.Unavailable.Errorf("%s cannot be read: %w", name, err)
	case !info.Mode().IsRegular():
		return nil, fileNotFoundError(name)
	}

	data, err := fs.ReadFile(c.files, name)
	if err != nil {
		return nil, lifecycle.Unavailable.Errorf("%s cannot be read: %w", name, err)
	}

	sum := sha256.Sum256(data)
	return &File{
		Body: memoryBody{bytes.NewReader(data)}, Size: int64(len(data)), Modified: info.ModTime(),
		Version: hex.EncodeToString(sum[:]),
	}, nil
}

// List implements [Content].
func (c fsContent) List(ctx context.Context, dir string) ([]string, error) {
	if c.files == nil {
		return nil, errNilFS()
	}

	info, err := fs.Stat(c.files, dir)
	isFile := err == nil && !info.IsDir()
	if isFile || errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrInvalid) {
		return nil, ctx.Err()
	}

	entries, err := fs.ReadDir(c.files, dir)
	if err != nil {
		return nil, lifecycle.Unavailable.Errorf("%s cannot be listed: %w", dir, err)
	}
	var names []string
	for _, e := range entries {
		if e.Type().IsRegular() && isServableName(path.Join(dir, e.Name())) {
			names = append(names, e.Name())
		}
	}
	return names, ctx.Err()
}

func errNilFS() error { return lifecycle.Invalid.Errorf("the file system is nil: pass one to NewFS") }

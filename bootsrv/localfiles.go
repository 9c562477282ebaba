package bootsrv

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/ncnkit/lifecycle/internal/pathtree"
)

// prepareCompiler returns the Compiler for a config of f. If the config includes local files, they
// are copied to tempDir, which the caller must remove, even after an error. Butane must not read
// the originals, because it would follow a link out of the directory.
func (s *Server) prepareCompiler(
	ctx context.Context, f *cachedFile, config []byte,
) (c Compiler, tempDir string, err error) {
	includer, canInclude := s.cfg.Ignition.(Includer)
	dir, isDir := s.cfg.Content.(*Dir)
	isRemote := strings.Contains(f.key, "://")
	if !canInclude || !isDir || isRemote {
		return s.cfg.Ignition, "", nil
	}
	names := includer.LocalFiles(f.name, config)
	if len(names) == 0 {
		return s.cfg.Ignition, "", nil
	}

	if tempDir, err = os.MkdirTemp("", "bootsrv-"); err != nil {
		return nil, "", fmt.Errorf("cannot copy its local files: %w", err)
	}
	base := path.Dir(f.name)
	copier := localFileCopier{s: s, from: dir, to: tempDir, bytesLeft: s.cfg.Limits.RenderBytes}
	for _, name := range names {
		if err := copier.copyTree(ctx, base, name); err != nil {
			return nil, tempDir, fmt.Errorf("cannot include %.200q: %w", name, err)
		}
	}
	return includer.WithFilesDir(filepath.Join(tempDir, base)), tempDir, nil
}

// localFileCopier copies the local files of one config.
type localFileCopier struct {
	s         *Server
	from      *Dir
	to        string
	bytesLeft int64
}

// copyTree copies a file, or a directory with its contents, given its name relative to base.
func (c *localFileCopier) copyTree(ctx context.Context, base, relative string) error {
	top := path.Join(base, relative)
	if !pathtree.IsWithin(top, base) {
		return fmt.Errorf("it is outside %s: move it there", base)
	}
	root, err := c.from.openRoot(ctx)
	if err != nil {
		return err
	}
	defer root.Close()

	return fs.WalkDir(root.FS(), top, func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return c.from.classifyError(name, err)
		case !isServableName(name), !entry.IsDir() && !entry.Type().IsRegular():
			return fmt.Errorf("%s is hidden, or is not a regular file: translate the config first", name)
		case entry.IsDir():
			return os.MkdirAll(filepath.Join(c.to, name), 0o700)
		}
		return c.copyFile(ctx, name, entry)
	})
}

func (c *localFileCopier) copyFile(ctx context.Context, name string, entry fs.DirEntry) error {
	f, err := c.s.openFileOnceSettled(ctx, name)
	if err != nil {
		return err
	}
	defer f.Body.Close()
	if c.bytesLeft -= f.Size; c.bytesLeft < 0 {
		return errors.New("the local files are too large: reduce their size (in Go, see Limits.RenderBytes)")
	}

	data := make([]byte, f.Size)
	if _, err := io.ReadFull(f.Body, data); err != nil {
		return err
	}
	info, err := entry.Info()
	if err != nil {
		return err
	}

	to := filepath.Join(c.to, name)
	if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
		return err
	}
	return os.WriteFile(to, data, 0o600|info.Mode()&0o111) // Butane keeps the files of a tree executable
}

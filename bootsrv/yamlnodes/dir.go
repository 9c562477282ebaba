package yamlnodes

import (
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
	"github.com/ncnkit/lifecycle/bootsrv"
)

// maxFiles is the maximum number of files in a directory.
const maxFiles = 10_000

// formatHint explains the format of the files in errors.
const formatHint = "a file of nodes looks like this: nodes: [{name: n1, addresses: [10.1.0.8], attributes: " +
	"{_ignition: n1.ign}}]"

// nodeDir is the open directory. The [os.Root] prevents access to files outside of the directory.
type nodeDir struct {
	cfg  Config
	root *os.Root
}

func openDir(cfg Config) (*nodeDir, error) {
	if cfg.Dir == "" {
		return nil, lifecycle.Invalid.Errorf("no directory: set Config.Dir")
	}
	root, err := os.OpenRoot(cfg.Dir)
	if err != nil {
		return nil, classifyFileError(err)
	}
	return &nodeDir{cfg: cfg, root: root}, nil
}

func (d *nodeDir) close() { d.root.Close() }

// fileStamp has the name and metadata of a file, to detect changes.
type fileStamp struct {
	name string
	info fs.FileInfo
}

// isUnchanged also compares the inodes, because a replaced file can have the same time and size.
func (s fileStamp) isUnchanged(t fileStamp) bool {
	return s.name == t.name && s.info.Size() == t.info.Size() && s.info.ModTime().Equal(t.info.ModTime()) &&
		os.SameFile(s.info, t.info)
}

// statYAMLFiles returns the stamps of the YAML files, sorted by name. It follows links inside the
// directory, because a mounted ConfigMap consists of them.
func (d *nodeDir) statYAMLFiles() ([]fileStamp, error) {
	entries, err := fs.ReadDir(d.root.FS(), ".")
	if err != nil {
		return nil, classifyFileError(err)
	}

	files := []fileStamp{}
	var total int64
	for _, e := range entries {
		name := e.Name()
		isYAML := path.Ext(name) == ".yaml" || path.Ext(name) == ".yml"
		if !isYAML || strings.HasPrefix(name, ".") {
			continue
		}

		info, err := d.root.Stat(name)
		if err != nil {
			return nil, classifyFileError(err)
		}
		if err := d.checkFileTypeAndSize(name, info); err != nil {
			return nil, err
		}

		total += info.Size()
		if total > d.cfg.MaxTotalBytes || len(files) == maxFiles {
			return nil, lifecycle.Invalid.Errorf("the directory %s exceeds the limit of %d files or %d bytes: "+
				"check that it is the right directory", d.cfg.Dir, maxFiles, d.cfg.MaxTotalBytes)
		}
		files = append(files, fileStamp{name, info})
	}

	slices.SortFunc(files, func(a, b fileStamp) int { return strings.Compare(a.name, b.name) })
	return files, nil
}

func (d *nodeDir) checkFileTypeAndSize(name string, info fs.FileInfo) error {
	if !info.Mode().IsRegular() {
		return lifecycle.Invalid.Errorf("%s is not a regular file: remove it, or change its extension", name)
	}
	if info.Size() > d.cfg.MaxFileBytes {
		return lifecycle.Invalid.Errorf("%s has %d bytes, more than %d: split it", name, info.Size(),
			d.cfg.MaxFileBytes)
	}
	return nil
}

// readNodes returns the nodes in the files, with the attributes of their groups.
func (d *nodeDir) readNodes(ctx context.Context, files []fileStamp) ([]bootsrv.Node, error) {
	var nodes []bootsrv.Node
	var groups []bootsrv.Group
	for _, f := range files {
		if err := ctx.Err(); err != nil {
			return nil, err
		}

		data, err := d.readFile(f.name)
		if err != nil {
			return nil, err
		}
		fileNodes, fileGroups, err := parseNodesAndGroups(data)
		if err != nil {
			return nil, lifecycle.Invalid.Errorf("%s: %w; %s", f.name, err, formatHint)
		}
		nodes = append(nodes, fileNodes...)
		groups = append(groups, fileGroups...)
	}

	if len(nodes) == 0 {
		return nil, lifecycle.Precondition.Errorf(
			"there is no node in %s: check that it is the right directory, and mounted; %s", d.cfg.Dir, formatHint)
	}
	return bootsrv.ResolveGroups(nodes, groups)
}

// readFile reads a file. It repeats the checks of statYAMLFiles, because the file may have been
// replaced.
func (d *nodeDir) readFile(name string) ([]byte, error) {
	f, err := d.root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0) // opening a FIFO would block
	if err != nil {
		return nil, classifyFileError(err)
	}
	defer f.Close()

	info, err := f.Stat()
	if err != nil {
		return nil, classifyFileError(err)
	}
	if err := d.checkFileTypeAndSize(name, info); err != nil {
		return nil, err
	}

	data, err := io.ReadAll(io.LimitReader(f, d.cfg.MaxFileBytes+1))
	if err != nil {
		return nil, classifyFileError(err)
	}
	if int64(len(data)) > d.cfg.MaxFileBytes {
		return nil, lifecycle.Invalid.Errorf("%s has more than %d bytes: split it", name, d.cfg.MaxFileBytes)
	}
	return data, nil
}

// classifyFileError returns an error of the file system with a kind. A link out of the directory is
// Invalid.
func classifyFileError(err error) error {
	var p *fs.PathError
	switch {
	case err == nil:
		return nil
	case errors.Is(err, fs.ErrNotExist):
		return lifecycle.NotFound.Errorf("%w: create it, or remove the link to it", err)
	case errors.Is(err, fs.ErrPermission):
		return lifecycle.Denied.Errorf("%w: grant this program read access", err)
	case errors.As(err, &p) && strings.Contains(p.Err.Error(), "escapes"):
		return lifecycle.Invalid.Errorf("%w: replace the link with the file", err)
	}
	return lifecycle.Unavailable.Errorf("%w: check the disk", err)
}

// Package deptest checks the imports of this module's packages, so that heavy dependencies and
// wrong layering fail a test.
package deptest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io/fs"
	"os/exec"
	"path/filepath"
	"slices"

	"github.com/ncnkit/lifecycle/internal/pathtree"
)

// Package is a Go package with its imports.
type Package struct {
	ImportPath string
	Imports    []string // directly, without tests
	Deps       []string // all, transitively
	Standard   bool
}

// List returns the packages that match the patterns in dir, as `go list` reports them.
func List(ctx context.Context, dir string, patterns ...string) ([]Package, error) {
	cmd := exec.CommandContext(ctx, "go",
		append([]string{"list", "-json=ImportPath,Imports,Deps,Standard"}, patterns...)...)
	cmd.Dir = dir
	var stderr bytes.Buffer
	cmd.Stderr = &stderr

	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w: %s", err, stderr.String())
	}

	var all []Package
	for dec := json.NewDecoder(bytes.NewReader(out)); dec.More(); {
		var p Package
		if err := dec.Decode(&p); err != nil {
			return nil, fmt.Errorf("go list: %w", err)
		}
		all = append(all, p)
	}
	return all, nil
}

// DependOnTree makes the cached result of the calling test depend on every file below root. The
// test cache knows the directories that a test reads, but not those that its subprocesses read.
func DependOnTree(root string) error {
	return filepath.WalkDir(root, func(_ string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && entry.Name() == ".git" {
			return fs.SkipDir
		}
		return nil
	})
}

// DepsUnder returns the dependencies of p that equal, or are below, one of the prefixes.
func (p Package) DepsUnder(prefixes ...string) []string {
	return slices.DeleteFunc(slices.Clone(p.Deps), func(dep string) bool {
		return !slices.ContainsFunc(prefixes, func(prefix string) bool { return pathtree.IsWithin(dep, prefix) })
	})
}

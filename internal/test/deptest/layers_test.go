package deptest_test

import (
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// layerOf returns the layer of a file of package ncn. The lowest has the vocabulary.
func layerOf(file string) int {
	prefixes := []string{"facts", "read", "runbook", "plan", "job"}
	prefix, _, _ := strings.Cut(strings.TrimSuffix(filepath.Base(file), ".go"), "_")
	if slices.Contains([]string{"verbs", "option", "gates", "preflight"}, prefix) {
		return len(prefixes)
	}
	return slices.Index(prefixes, prefix)
}

func TestNoFileOfNCNUsesAHigherLayer(t *testing.T) {
	names, err := filepath.Glob("../../../ncn/*.go")
	require.NoError(t, err)
	fset := token.NewFileSet()
	var files []*ast.File
	for _, name := range names {
		if !strings.HasSuffix(name, "_test.go") {
			file, err := parser.ParseFile(fset, name, nil, 0)
			require.NoError(t, err)
			files = append(files, file)
		}
	}
	list, err := exec.Command("go", "list", "-export", "-deps", "-f", "{{.ImportPath}} {{.Export}}", "../../../ncn").Output()
	require.NoError(t, err)
	exports := map[string]string{}
	for line := range strings.Lines(string(list)) {
		path, export, _ := strings.Cut(strings.TrimSpace(line), " ")
		exports[path] = export
	}
	open := func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) }
	config := types.Config{Importer: importer.ForCompiler(fset, "gc", open)}
	info := types.Info{Uses: map[*ast.Ident]types.Object{}}
	pkg, err := config.Check("ncn", fset, files, &info)
	require.NoError(t, err)

	for use, object := range info.Uses {
		from, to := fset.Position(use.Pos()), fset.Position(object.Pos())
		if object.Pkg() == pkg && layerOf(to.Filename) > layerOf(from.Filename) {
			t.Errorf("%s uses %s of %s", from, use.Name, to.Filename)
		}
	}
}

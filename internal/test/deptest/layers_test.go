package deptest_test

import (
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const ncnDir = root + "/ncn"

type layer struct {
	name  string
	depth int // 0 for the highest layer
}

func TestNoFileOfNCNUsesAHigherLayer(t *testing.T) {
	layers := readDocumentedLayers(t)
	fset := token.NewFileSet()
	var files []*ast.File
	for _, name := range listSourcesOfNCN(t, "*") {
		require.NotZero(t, layers[name],
			"%s has no layer: rename the file, or add it to docs/design/architecture.md", name)
		file, err := parser.ParseFile(fset, name, nil, 0)
		require.NoError(t, err)
		files = append(files, file)
	}

	config := types.Config{Importer: newImporterForNCN(t, fset)}
	info := types.Info{Uses: map[*ast.Ident]types.Object{}}
	pkg, err := config.Check("ncn", fset, files, &info)
	require.NoError(t, err)

	for use, object := range info.Uses {
		from, to := fset.Position(use.Pos()), fset.Position(object.Pos())
		user, used := layers[from.Filename], layers[to.Filename]
		if object.Pkg() == pkg && used.depth < user.depth {
			t.Errorf("%s: the layer %s uses %s of the higher layer %s (%s)", from, user.name, use.Name, used.name, to)
		}
	}
}

// A private method of Site would see the caller's value, whose transports are not fenced and may be
// nil pointers. Such methods belong to boundSite.
func TestSiteIsOnlyConfiguration(t *testing.T) {
	method := regexp.MustCompile(`(?m)^func \(\w+ \*?Site\) (\w+)`)
	for _, name := range listSourcesOfNCN(t, "*") {
		source, err := os.ReadFile(name)
		require.NoError(t, err)
		for _, m := range method.FindAllStringSubmatch(string(source), -1) {
			isListed := token.IsExported(m[1]) && filepath.Base(name) == "operations_site.go"
			require.True(t, isListed || m[1] == "bind", "%s declares Site.%s", name, m[1])
		}
	}
}

// readDocumentedLayers returns the layer of each file, from the table in
// docs/design/architecture.md.
func readDocumentedLayers(t *testing.T) map[string]layer {
	page, err := os.ReadFile(root + "/docs/design/architecture.md")
	require.NoError(t, err)
	_, table, _ := strings.Cut(string(page), "| Layer | Files |")
	table, _, _ = strings.Cut(table, "\n\n")

	layers := map[string]layer{}
	for depth, row := range regexp.MustCompile(`(?m)^\| (\w+) \| (.*?) \|`).FindAllStringSubmatch(table, -1) {
		for pattern := range strings.FieldsSeq(strings.ReplaceAll(row[2], "`", "")) {
			for _, name := range listSourcesOfNCN(t, pattern) {
				layers[name] = layer{name: row[1], depth: depth}
			}
		}
	}
	return layers
}

func listSourcesOfNCN(t *testing.T, pattern string) (sources []string) {
	names, err := filepath.Glob(filepath.Join(ncnDir, pattern+".go"))
	require.NoError(t, err)

	for _, name := range names {
		if !strings.HasSuffix(name, "_test.go") {
			sources = append(sources, name)
		}
	}
	require.NotEmpty(t, sources, "ncn has no file %s.go", pattern)
	return sources
}

// newImporterForNCN imports the dependencies of package ncn from the build cache.
func newImporterForNCN(t *testing.T, fset *token.FileSet) types.Importer {
	exports := map[string]string{}
	for line := range strings.Lines(goList(t, "-export", "-deps", "-f", "{{.ImportPath}} {{.Export}}", "./ncn")) {
		path, export, _ := strings.Cut(strings.TrimSpace(line), " ")
		exports[path] = export
	}

	return importer.ForCompiler(fset, "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })
}

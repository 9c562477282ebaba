package apitest_test

import (
	"flag"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/deptest"
)

var update = flag.Bool("update", false, "rewrite api.txt")

const (
	root        = "../../.."
	listingFile = root + "/docs/reference/api.txt"
)

// listPublicPackages returns the listings of the library's public packages. It reads the compiler's
// export data, so it costs little after a build.
func listPublicPackages(t *testing.T) (listings []*listing) {
	t.Helper()
	require.NoError(t, deptest.DependOnTree(root))

	const format = "{{if .GoFiles}}{{.ImportPath}} {{.Export}}{{end}}"
	list := exec.CommandContext(t.Context(), "go", "list", "-C", root, "-export", "-f", format, "./...")
	list.Stderr = t.Output()
	out, err := list.Output()
	require.NoError(t, err)

	for line := range strings.Lines(string(out)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		if isInternal(path) {
			continue
		}
		open := func(string) (io.ReadCloser, error) { return os.Open(file) }
		pkg, err := importer.ForCompiler(token.NewFileSet(), "gc", open).Import(path)
		require.NoError(t, err)
		listings = append(listings, listAPI(pkg))
	}

	require.NotEmpty(t, listings)
	return listings
}

func TestListingIsCurrent(t *testing.T) {
	var lines []string
	for _, l := range listPublicPackages(t) {
		lines = append(lines, l.lines...)
	}
	current := strings.Join(lines, "\n") + "\n"
	if *update {
		require.NoError(t, os.WriteFile(listingFile, []byte(current), 0o644))
	}

	text, err := os.ReadFile(listingFile)
	require.NoError(t, err)
	if string(text) == current {
		return
	}

	listed := strings.Split(strings.TrimSpace(string(text)), "\n")
	changes := slices.Concat(markMissing("- ", listed, lines), markMissing("+ ", lines, listed))
	t.Errorf("api.txt is stale; if these changes are intended, run make api:\n%s", strings.Join(changes, "\n"))
}

// markMissing returns the lines that are not among others, each with a mark in front.
func markMissing(mark string, lines, others []string) (missing []string) {
	for _, line := range lines {
		if !slices.Contains(others, line) {
			missing = append(missing, mark+line)
		}
	}
	return missing
}

// A user cannot name an internal type, and go doc cannot show it.
func TestAPIMentionsNoInternalType(t *testing.T) {
	for _, l := range listPublicPackages(t) {
		for _, line := range l.leaks {
			if strings.Contains(line, " Internals(simenv.Key) ") {
				continue // the internal key keeps other modules out; see package fakeaccess
			}
			t.Errorf("%s: declare the type in a public package, or unexport the name", line)
		}
	}
}

// importerOf resolves every import to one package.
type importerOf struct{ pkg *types.Package }

func (i importerOf) Import(string) (*types.Package, error) { return i.pkg, nil }

// listSource returns the listing of package p with these declarations. They may use package hidden,
// which is internal.
func listSource(t *testing.T, declarations string) *listing {
	t.Helper()
	check := func(path, source string, imports types.Importer) *types.Package {
		files := token.NewFileSet()
		file, err := parser.ParseFile(files, "", source, 0)
		require.NoError(t, err)
		config := types.Config{Importer: imports, IgnoreFuncBodies: true}
		pkg, err := config.Check(path, files, []*ast.File{file}, nil)
		require.NoError(t, err)
		return pkg
	}

	hidden := check(module+"/internal/hidden", `package hidden
		type S struct{ F int }
		type I interface{ M() }`, nil)
	return listAPI(check(module+"/p", "package p; import \"hidden\"\n"+declarations, importerOf{hidden}))
}

func TestListingHasEachKindOfDeclaration(t *testing.T) {
	l := listSource(t, `
		const Red Color = "red"
		var V, v map[string][]*S
		func F[T any](name string, each func(item T) (ok bool), more ...int) (n int, err error) { return }
		type Color string
		type Hue = Color
		type Option func(*hidden.S)
		type I interface { error; sealed() }
		type S struct { Base; inner; Name string; state hidden.S }
		func (S) ByValue()
		func (*S) ByPointer()
		func (*S) unexported()
		type Base struct{}
		func (Base) Own()
		type inner struct{ Promoted int }
		func (*inner) Inherited()`)

	require.Equal(t, []string{
		`pkg p, const Red Color = "red"`,
		"pkg p, func F[T any](string, func(T) bool, ...int) (int, error)",
		"pkg p, method (*S) ByPointer()",
		"pkg p, method (*S) Inherited()",
		"pkg p, method (Base) Own()",
		"pkg p, method (S) ByValue()",
		"pkg p, type Base struct",
		"pkg p, type Color string",
		"pkg p, type Hue = Color",
		"pkg p, type I interface (with unexported methods)",
		"pkg p, type I interface, Error() string",
		"pkg p, type Option (opaque)",
		"pkg p, type S struct",
		"pkg p, type S struct, Name string",
		"pkg p, type S struct, Promoted int",
		"pkg p, type S struct, embedded Base",
		"pkg p, var V map[string][]*S",
	}, l.lines)
	require.Empty(t, l.leaks)
}

func TestInternalTypesAreFoundInEveryPosition(t *testing.T) {
	tests := map[string]string{
		"alias":              "type T = hidden.S",
		"underlying type":    "type T hidden.S",
		"embedded pointer":   "type T struct{ *hidden.S }",
		"element of a field": "type T struct{ F map[string][]hidden.S }",
		"embedded interface": "type T interface{ hidden.I }",
		"parameter":          "type T func(*hidden.S)",
		"method result":      "type T int; func (T) M() hidden.S",
		"unexported alias":   "type s = hidden.S; func F(s)",
		"promoted method":    "type i = hidden.I; type T struct{ i }",
		"type argument":      "type box[E any] struct{}; var V box[hidden.S]",
		"constraint":         "func F[T hidden.I]() {}",
		"channel element":    "var V chan hidden.S",
	}
	for name, declarations := range tests {
		t.Run(name, func(t *testing.T) {
			require.Len(t, listSource(t, declarations).leaks, 1)
		})
	}
}

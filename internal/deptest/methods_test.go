package deptest_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A type with more methods is a context that everything depends on. Methods that a struct gets by
// embedding a type of its package count too.
func TestNoTypeInNCNHasMoreThan40Methods(t *testing.T) {
	own, embeds := map[string]int{}, map[string][]string{}
	err := filepath.WalkDir("../../ncn", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		nameOf := func(typ ast.Expr) string {
			return filepath.Dir(path) + "." + strings.TrimPrefix(types.ExprString(typ), "*")
		}
		for node := range ast.Preorder(file) {
			switch node := node.(type) {
			case *ast.FuncDecl:
				if node.Recv != nil {
					own[nameOf(node.Recv.List[0].Type)]++
				}
			case *ast.TypeSpec:
				if fields, ok := node.Type.(*ast.StructType); ok {
					for _, field := range fields.Fields.List {
						if len(field.Names) == 0 {
							embeds[nameOf(node.Name)] = append(embeds[nameOf(node.Name)], nameOf(field.Type))
						}
					}
				}
			}
		}
		return nil
	})
	require.NoError(t, err)
	require.NotEmpty(t, own)
	var count func(name string) int
	count = func(name string) int {
		n := own[name]
		for _, embedded := range embeds[name] {
			n += count(embedded)
		}
		return n
	}
	for name := range own {
		require.LessOrEqual(t, count(name), 40, name)
	}
}

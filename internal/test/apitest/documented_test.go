package apitest_test

import (
	"go/types"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A program that follows the documentation must keep compiling. Unlike api.txt, this list is not
// rewritten by "make api".
func TestDocumentedNamesStayInTheAPI(t *testing.T) {
	packages := map[string]*types.Package{}
	for _, l := range listPublicPackages(t) {
		packages[l.shortPath()] = l.pkg
	}
	text, err := os.ReadFile("testdata/documented.txt")
	require.NoError(t, err)
	require.NotEmpty(t, text)

	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		path, name, _ := strings.Cut(strings.TrimSpace(line), " ")
		pkg := packages[path]
		assert.True(t, pkg != nil && hasName(pkg, name), "%s.%s is documented, but has left the API", path, name)
	}
}

// hasName reports whether a program can use NAME or TYPE.MEMBER. The member may be promoted.
func hasName(pkg *types.Package, name string) bool {
	name, member, hasMember := strings.Cut(name, ".")
	object := pkg.Scope().Lookup(name)
	if object == nil || !hasMember {
		return object != nil
	}
	found, _, _ := types.LookupFieldOrMethod(object.Type(), true, nil, member)
	return found != nil
}

func TestMissingNamesAreDetected(t *testing.T) {
	l := listSource(t, `
		type Base struct{ Promoted int }
		type S struct{ Base; Field int }
		func (*S) Method()
		type I interface{ Method() }`)
	tests := map[string]bool{
		"S": true, "S.Field": true, "S.Promoted": true, "S.Method": true, "I.Method": true,
		"Gone": false, "Gone.Field": false, "S.Gone": false, "I.Field": false,
	}

	for name, want := range tests {
		t.Run(name, func(t *testing.T) { require.Equal(t, want, hasName(l.pkg, name)) })
	}
}

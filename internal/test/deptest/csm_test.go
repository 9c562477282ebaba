package deptest_test

import (
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"mvdan.cc/sh/v3/syntax"

	"github.com/ncnkit/lifecycle/internal/pathtree"
)

// CSM support is a plug-in, so only the comments of package ncn may mention CSM's components.
func TestNCNNamesNoPartOfCSM(t *testing.T) {
	files, err := filepath.Glob(root + "/ncn/*.go")
	require.NoError(t, err)
	require.NoError(t, filepath.WalkDir(root+"/ncn/internal", func(path string, _ fs.DirEntry, err error) error {
		files = append(files, path)
		return err
	}))

	checked := map[string]int{}
	for _, path := range files {
		ext := filepath.Ext(path)
		isSource := ext == ".go" || ext == ".sh"
		if !isSource || strings.HasSuffix(path, "_test.go") {
			continue
		}

		text, err := os.ReadFile(path)
		require.NoError(t, err)
		checked[ext]++
		for _, name := range findPartsOfCSM(t, ext, string(text)) {
			t.Errorf("%s names a part of CSM; move that to ncn/csm: %s", path, name)
		}
	}

	require.Positive(t, checked[".go"])
	require.Positive(t, checked[".sh"])
}

func TestPartsOfCSMAreFoundInCodeOnly(t *testing.T) {
	tests := []struct {
		name, ext, text string
		want            []string
	}{
		{name: "import", ext: ".go", text: `import "example.com/bss"`, want: []string{`"example.com/bss"`}},
		{
			name: "identifiers", ext: ".go",
			text: `var viaBSS, cfsIdle, readCPSPods, IMS, pullNexus, parseGoss int`,
			want: []string{"viaBSS", "cfsIdle", "readCPSPods", "IMS", "pullNexus", "parseGoss"},
		},
		{
			name: "strings", ext: ".go",
			text: `f("metal.no-wipe=1", "etc/cray/xname", "ncn-m001", "http://ims/")`,
			want: []string{`"metal.no-wipe=1"`, `"etc/cray/xname"`, `"ncn-m001"`, `"http://ims/"`},
		},
		{name: "similar words and a comment", ext: ".go", text: `var claims, trimSpace, gossip, bareMetal int // BSS`},
		{
			name: "shell code after a quoted hash", ext: ".sh",
			text: `echo "$#" '# ' /etc/cray/xname`,
			want: []string{`echo "$#" '# ' /etc/cray/xname`},
		},
		{name: "shell comments", ext: ".sh", text: "# BSS\ntrue # CFS"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			require.ElementsMatch(t, tt.want, findPartsOfCSM(t, tt.ext, tt.text))
		})
	}
}

var (
	partOfCSM = regexp.MustCompile(
		`(?i)(^|[^a-z])(bss|cfs|cps|ims|nexus|goss|cray|csm)([^a-z]|$)|\bmetal\.\w|registry\.local|ncn-m001`,
	)
	// wordBoundary splits readCPSPods into read, CPS and Pods.
	wordBoundary = regexp.MustCompile(`([a-z])([A-Z])|([A-Z])([A-Z][a-z])`)
)

// findPartsOfCSM returns the tokens of Go code, or the lines of a script, that name a part of CSM.
func findPartsOfCSM(t *testing.T, ext, text string) (found []string) {
	t.Helper()
	var pieces []string
	if ext == ".sh" {
		pieces = scriptLines(t, text)
	} else {
		pieces = goTokens(text)
	}

	slices.Sort(pieces)
	for _, piece := range slices.Compact(pieces) {
		if partOfCSM.MatchString(wordBoundary.ReplaceAllString(piece, "$1$3 $2$4")) {
			found = append(found, piece)
		}
	}
	return found
}

// goTokens returns the identifiers and literals of Go code.
func goTokens(text string) (tokens []string) {
	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile("", -1, len(text)), []byte(text), nil, 0)
	for _, kind, literal := s.Scan(); kind != token.EOF; _, kind, literal = s.Scan() {
		if kind.IsLiteral() {
			tokens = append(tokens, literal)
		}
	}
	return tokens
}

// scriptLines returns the lines of a shell script without comments.
func scriptLines(t *testing.T, text string) []string {
	t.Helper()
	script, err := syntax.NewParser().Parse(strings.NewReader(text), "")
	require.NoError(t, err)

	var bare strings.Builder
	require.NoError(t, syntax.NewPrinter().Print(&bare, script))
	return strings.Split(bare.String(), "\n")
}

// Package csm uses only the extension points that any installer has, and ncn works without it.
func TestCSMIsAPlugIn(t *testing.T) {
	all := listPackages(t)

	require.NotEmpty(t, all["ncn/csm"].Imports)
	for _, imported := range all["ncn/csm"].Imports {
		if imported == module+"/ncn/internal/scriptdir" { // only reads embedded files
			continue
		}
		require.False(t, pathtree.IsWithin(imported, module+"/ncn/internal"), "ncn/csm imports %s", imported)
	}

	require.NotEmpty(t, all["ncn"].Deps)
	for name, p := range all {
		if name == "ncn" || pathtree.IsWithin(name, "ncn/internal") {
			require.Empty(t, p.DepsUnder(module+"/bss"), name)
			require.Empty(t, p.DepsUnder(module+"/ncn/csm"), name)
		}
	}
}

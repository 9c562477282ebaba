package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func parseArgs(t *testing.T, args ...string) *commands {
	var grammar commands
	k, err := newParser(&grammar)
	require.NoError(t, err)
	_, err = k.Parse(args)
	require.NoError(t, err, args)
	return &grammar
}

func listCommands(t *testing.T) []*kong.Node {
	k, err := newParser(&commands{})
	require.NoError(t, err)
	return k.Model.Leaves(false)
}

func listSources(t *testing.T) []string {
	files, err := filepath.Glob("*.go")
	require.NoError(t, err)
	return slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") })
}

func TestExamplesInTheHelpParse(t *testing.T) {
	example, word := regexp.MustCompile(`(?m)^    ncnctl (.*)$`), regexp.MustCompile(`'[^']*'|\S+`)
	found := 0
	for _, command := range listCommands(t) {
		for _, match := range example.FindAllStringSubmatch(command.Detail, -1) {
			var args []string
			for _, w := range word.FindAllString(match[1], -1) {
				args = append(args, strings.Trim(w, "'"))
			}
			parseArgs(t, args...)
			found++
		}
	}
	require.Greater(t, found, 20)
}

// Any operation may be the repair that "next:" names.
func TestEveryOperationHasACommand(t *testing.T) {
	for _, op := range ncn.Ops() {
		parseArgs(t, append(advice.Subcommand(op), "ncn-w001")...)
	}
}

// The program compares no step ID, so that the library can change its plans.
func TestProgramKnowsNoStepID(t *testing.T) {
	site := fakes.New(fakes.Layout{Masters: 3, Workers: 3, Storage: 4}).Site()
	isStep := map[string]bool{}
	for _, op := range []ncn.Op{ncn.OpRebuild, ncn.OpReboot} {
		spec := ncn.Spec{Op: op, Role: ncn.AnyRole, Hosts: []string{"ncn-w001", "ncn-m002", "ncn-s001"}}
		preview, err := job.New(site.Journal, ncn.Kind(site)).Preview(t.Context(), spec)
		require.NoError(t, err)
		for _, h := range preview.Job.Hosts {
			require.NotEmpty(t, h.Steps, h.Message)
			for _, step := range h.Steps {
				isStep[step.ID] = true
			}
		}
	}
	require.True(t, isStep["wipe"])
	for _, name := range listSources(t) {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		require.NoError(t, err)
		ast.Inspect(file, func(n ast.Node) bool {
			var compared []ast.Expr
			switch n := n.(type) {
			case *ast.BinaryExpr:
				compared = []ast.Expr{n.X, n.Y}
			case *ast.CaseClause:
				compared = n.List
			case *ast.IndexExpr:
				compared = []ast.Expr{n.Index}
			}
			for _, e := range compared {
				if literal, ok := e.(*ast.BasicLit); ok {
					text, _ := strconv.Unquote(literal.Value)
					require.False(t, isStep[text], "%s compares with the step ID %s", name, text)
				}
			}
			return true
		})
	}
}

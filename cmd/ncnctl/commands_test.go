package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func parseArgs(t *testing.T, args ...string) *commands {
	var grammar commands
	cli, err := newParser(&grammar)
	require.NoError(t, err)
	_, err = cli.Parse(args)
	require.NoError(t, err, args)
	return &grammar
}

func listCommands(t *testing.T) []*kong.Node {
	cli, err := newParser(&commands{})
	require.NoError(t, err)
	const skipHidden = false
	return cli.Model.Leaves(skipHidden)
}

func listSources(t *testing.T) []string {
	files, err := filepath.Glob("*.go")
	require.NoError(t, err)
	return slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") })
}

func TestExamplesInTheHelpParse(t *testing.T) {
	example := regexp.MustCompile(`(?m)^    ncnctl (.*)$`)
	word := regexp.MustCompile(`'[^']*'|\S+`)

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

// Any operation may be the repair that an error recommends.
func TestEveryOperationHasACommand(t *testing.T) {
	for _, op := range ncn.Ops() {
		parseArgs(t, append(advice.Subcommand(op), "ncn-w001")...)
	}
}

// The program compares no step ID, so that the library can change its plans.
func TestProgramKnowsNoStepID(t *testing.T) {
	site := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 3, Storage: 4}).Site()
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
		for _, literal := range listComparedLiterals(t, name) {
			require.False(t, isStep[literal], "%s compares with the step ID %s", name, literal)
		}
	}
}

// listComparedLiterals returns the literals that a Go file uses as an operand, case or index.
func listComparedLiterals(t *testing.T, name string) (literals []string) {
	file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
	require.NoError(t, err)

	var compared []ast.Expr
	for node := range ast.Preorder(file) {
		switch node := node.(type) {
		case *ast.BinaryExpr:
			compared = append(compared, node.X, node.Y)
		case *ast.CaseClause:
			compared = append(compared, node.List...)
		case *ast.IndexExpr:
			compared = append(compared, node.Index)
		}
	}

	for _, expr := range compared {
		if literal, ok := expr.(*ast.BasicLit); ok {
			text, _ := strconv.Unquote(literal.Value)
			literals = append(literals, text)
		}
	}
	return literals
}

func TestHelpCommandPrintsTheHelpOfItsArguments(t *testing.T) {
	for _, command := range []string{"", "reboot", "bootsrv serve"} {
		t.Run("help "+command, func(t *testing.T) {
			var out strings.Builder
			require.Equal(t, exitOK, run(t.Context(), strings.Fields("help "+command), nil, &out, &out, noEnv))
			require.Equal(t, readHelp(t, command), out.String())
		})
	}

	require.Equal(t, exitUsage, run(t.Context(), []string{"help", "nothing"}, nil, io.Discard, io.Discard, noEnv))
}

func TestCommandsThatUsersOfOtherToolsTry(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		id := o.detach("reboot ncn-w001 --confirm ncn-w001")
		_, randomPart, _ := strings.Cut(id, "-")

		equivalents := map[string]string{
			"status":                     "nodes",
			"status ncn-w001":            "show ncn-w001",
			"show " + id[:12]:            "show " + id,
			"show " + randomPart:         "show " + id,
			"nodes --role control-plane": "nodes --role master",

			"backup --all --role control-plane --dry-run": "backup --all --role master --dry-run",
		}
		for command, equivalent := range equivalents {
			want, _ := o.expect(exitOK, equivalent)
			got, _ := o.expect(exitOK, command)
			require.NotEmpty(o.t, got, command)
			require.Equal(o.t, want, got, command)
		}

		allNodes, _ := o.expectNoChange(exitOK, "power status")
		require.Regexp(o.t, `(?m)^ncn-w002 +on$`, allNodes)
		require.Contains(o.t, allNodes, "ncn-m001")

		for _, command := range []string{"power status ncn-w002", "power status --role worker"} {
			stdout, _ := o.expectNoChange(exitOK, command)
			require.Regexp(o.t, `(?m)^ncn-w002 +on$`, stdout)
			require.NotContains(o.t, stdout, "ncn-m001")
		}

		o.expect(exitUsage, "power off")
		o.expect(exitUsage, "status --watch")

		o.expect(exitOK, "resume "+randomPart)
		stdout, _ := o.expect(exitOK, "jobs --open -o json")
		require.NotContains(o.t, stdout, id)

		_, stderr := o.expect(exitUsage, "cordon ncn-w001")
		require.Contains(o.t, stderr, "ncnctl drain")
		require.NotContains(o.t, stderr, "uncordon")
	})
}

// An unset shell variable must not select another site, or more nodes.
func TestEmptyArgumentIsAUsageError(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		commands := []string{
			"continue", "show", "status", "logs", "cancel --reason test", "move", "nodes --site", "jobs --node",
			"backup --all --role",
		}
		for _, command := range commands {
			code, _, _ := o.run(append(strings.Fields(command), "")...)
			require.Equal(o.t, exitUsage, code, command)
		}
	})
}

func TestNodeNameSelectsTheFailedRebuildAfterABackup(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		id := o.detach("rebuild ncn-w001 --confirm ncn-w001")
		o.failAt("ncn-w001", "power-on")
		o.expect(exitFailed, "continue "+id)
		o.clearFault()
		o.run("backup", "--all")

		for _, command := range []string{"show", "logs"} {
			stdout, _ := o.expect(exitOK, command+" ncn-w001 -o json")
			require.Contains(o.t, stdout, `"id": "`+id+`"`)
		}

		o.expect(exitOK, "continue ncn-w001 --confirm ncn-w001")
		o.expect(exitOK, "show --watch "+id)
	})
}

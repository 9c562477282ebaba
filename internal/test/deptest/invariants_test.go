package deptest_test

import (
	"go/ast"
	"go/types"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// uncheckedClusters has the test code that may call fakes.New, which checks no invariants.
// A key is a directory with a trailing slash, or "file function".
func uncheckedClusters() map[string]string {
	const (
		judges     = "calls Cluster.Check, and judges the violations itself"
		suite      = "runs a conformance suite, which tests one client and no operation"
		noScenario = "runs no operation on the cluster"
	)
	return map[string]string{
		"fakes/":               "tests the fakes and their checks",
		"internal/test/bench/": "the cluster is served by a process that is not a test",
		"internal/test/itest/": "real software replaces parts of the cluster, which the checks cannot see",
		"internal/test/sim/":   judges,
		"power/powertest/":     suite,

		"bss/fakeservice_test.go newFakeService":                      "uses only BSS, and arms nodes without a run",
		"examples/guides/contributing_test.go TestPowerConformance":   suite,
		"examples/guides/extending_test.go TestInstallerConformance":  suite,
		"examples/guides/upgrade_test.go TestFakesCatchAMissingDrain": judges,
		"internal/test/crowdtest/sim_test.go newSimulation":           judges,
		"cmd/ncnctl/cmd_move_test.go Run":                             noScenario,
		"examples/upgrade/main_test.go TestFakesCatchAnUnsafeVariant": judges,
		"internal/test/apitest/zero_test.go newValidArguments":        noScenario,
		"internal/test/compattest/scenario_test.go newComputeUpgrade": noScenario,
		"internal/test/mutant/knownbugs_test.go findViolations":       judges,
		"internal/test/vmtest/lab_test.go installNode":                "only installs the disk image that the scenarios copy",
		"journal/mutant_test.go TestMutantFsyncSkipped":               "plants a bug, and judges the journal itself",
		"ncn/csm/iscsi_test.go onISCSISite":                           judges,
		"ncn/internal/kubenode/fixture_test.go newFixture":            "tests single steps, without the run and journal that the checks read",
	}
}

// A scenario on a cluster from fakes.New would pass even if it turned off every master.
func TestScenariosCheckTheInvariants(t *testing.T) {
	allowed, unused := uncheckedClusters(), uncheckedClusters()

	for _, file := range listGoFiles(t) {
		name := file.name
		isTestCode := strings.HasSuffix(name, "_test.go") || strings.HasPrefix(name, "internal/test/")
		if !isTestCode {
			continue
		}

		for _, function := range listUsersOfFakesNew(file.syntax) {
			place := name + " " + function
			for dir := range allowed {
				if strings.HasSuffix(dir, "/") && strings.HasPrefix(name, dir) {
					place = dir
				}
			}
			delete(unused, place)
			if allowed[place] == "" && !strings.HasPrefix(function, "Example") { // an Example has no testing.T
				t.Errorf("%s calls fakes.New, which checks no invariants: use fakes.NewCluster, rig.Run or "+
					"rig.NewClusterWithViolations", place)
			}
		}
	}

	require.Empty(t, unused, "remove these places from the list")
}

// listUsersOfFakesNew returns the functions that mention fakes.New, and "" for other declarations.
func listUsersOfFakesNew(file *ast.File) (functions []string) {
	fakes := "fakes"
	for _, spec := range file.Imports {
		if spec.Name != nil && spec.Path.Value == `"github.com/ncnkit/lifecycle/fakes"` {
			fakes = spec.Name.Name
		}
	}

	for _, declaration := range file.Decls {
		name := ""
		if function, ok := declaration.(*ast.FuncDecl); ok {
			name = function.Name.Name
		}
		for node := range ast.Preorder(declaration) {
			selector, ok := node.(*ast.SelectorExpr)
			if ok && selector.Sel.Name == "New" && types.ExprString(selector.X) == fakes {
				functions = append(functions, name)
			}
		}
	}
	return functions
}

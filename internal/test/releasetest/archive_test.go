package releasetest_test

import (
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/level"
)

func TestArchiveHasWhatTheGuidesNeed(t *testing.T) {
	level.SkipUnlessFull(t, "compiles the programs")
	if exec.CommandContext(t.Context(), "bash", "-c", "type goreleaser || type micromamba").Run() != nil {
		t.Skip("SKIPPED the release archive: neither goreleaser nor micromamba is in PATH")
	}

	version := readVersion(t)
	name := "lifecycle_" + version + "_" + runtime.GOOS + "_" + runtime.GOARCH

	// The copy has no tag and no remote, and the checkout keeps its own dist/.
	u := newMaintainer(t)
	u.run(`unset $(git rev-parse --local-env-vars)
		export GIT_CONFIG_GLOBAL=/dev/null
		git init --quiet
		git --work-tree "$ROOT" add --all
		git -c user.name=rehearsal -c user.email=rehearsal@example.com commit --quiet --message copy
		git checkout --quiet .
		MAKEFLAGS= make release PLATFORMS=` + runtime.GOOS + "/" + runtime.GOARCH)
	docs := strings.Fields(u.run("find docs -type f"))
	sites := strings.Fields(u.run("find examples/kubeadm examples/nightly examples/patch-run -type f"))
	imageRecipe := strings.Fields(u.run(`recipe=internal/test/clustertest
		find $recipe/{reinstall,common,guest}.sh $recipe/{kernel-parameters,containerd.toml,reinstall-etc} -type f`))

	u.dir = filepath.Join(u.dir, "dist")
	require.ElementsMatch(t, []string{name + ".tar.gz", "SHA256SUMS"}, strings.Fields(u.run("ls")))
	require.Equal(t, name+".tar.gz: OK", u.run("sha256sum -c SHA256SUMS || shasum -a 256 -c SHA256SUMS"))
	u.run("tar -xzf " + name + ".tar.gz")

	u.dir = filepath.Join(u.dir, name)
	want := slices.Concat(docs, sites, imageRecipe, []string{
		"ncnctl", "lab", "lifecycle-server",
		"README.md", "CHANGELOG.md", "SECURITY.md", "CONTRIBUTING.md", "LICENSE", "THIRD_PARTY_LICENSES",
		"deploy/ncnctl-nightly.service", "deploy/ncnctl-nightly.timer", "deploy/lifecycle.service",
		"deploy/clusterrole.yaml", "deploy/start-first.yaml", "deploy/kubernetes.yaml", "deploy/Containerfile",
		"deploy/lifecycle-shell.yaml", "deploy/in-cluster.yaml", "deploy/ncnctl.Containerfile",
		"ncn/internal/unsaved/disposable.txt",
		"examples/reboot/main.go", "examples/repair/main.go", "examples/upgrade/main.go",
		"examples/reboot/main_test.go", "examples/repair/main_test.go", "examples/upgrade/main_test.go",
	})
	require.ElementsMatch(t, want, strings.Fields(u.run("find * -type f")))

	require.Contains(t, u.run("./ncnctl version"), "ncnctl "+version+", lifecycle "+version+",")
	require.Equal(t, "lab "+version, u.run("./lab --version"))
	require.Equal(t, "lifecycle-server "+version, u.run("./lifecycle-server --version"))
	for _, program := range []string{"ncnctl", "lab", "lifecycle-server"} {
		settings := u.run("go version -m " + program)
		require.Contains(t, settings, "CGO_ENABLED=0", program)
		require.Contains(t, settings, "-trimpath=true", program)
	}
}

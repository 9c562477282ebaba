package fakessh_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/imagename"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

func TestCrictl(t *testing.T) {
	l := newSSHFixture(t, fakes.Layout{Workers: 1})
	fakeaccess.ClusterOf(l.world).FailImagePull("registry.local/absent:1")
	nexus := imagename.ID("registry.local/nexus:3.38.0")
	for _, tt := range []struct {
		name, script, stdout, stderr string
		status                       int
	}{
		{"none yet", "crictl images", "IMAGE               TAG                 IMAGE ID            SIZE\n", "", 0},
		{"pull", "crictl pull registry.local/nexus:3.38.0", "Image is up to date for " + nexus + "\n", "", 0},
		{
			"again", "/usr/bin/crictl pull -- registry.local/nexus:3.38.0 && echo ok",
			"Image is up to date for " + nexus + "\nok\n", "", 0,
		},
		{"refused", "crictl pull registry.local/absent:1 || echo status $?", "status 1\n",
			`FATA[0000] pulling image: rpc error: code = NotFound desc = failed to pull and unpack image ` +
				`"registry.local/absent:1": failed to resolve reference "registry.local/absent:1": registry.local/absent:1: not found` + "\n", 0},
		{"no name", "crictl pull ''", "", "FATA[0000] Image name cannot be empty\n", 1},
		{
			"an option's place", "crictl pull -- -h", "",
			"FATA[0000] pulling image: rpc error: code = Unknown desc = failed to parse image reference \"-h\": " +
				"invalid reference format\n", 1,
		},
		{"no subcommand", "crictl", "", "crictl: fakessh does not imitate these arguments: []\n", 64},
		{
			"drift", "crictl pull --creds a:b x", "",
			`crictl: fakessh does not imitate these arguments: ["pull" "--creds" "a:b" "x"]` + "\n", 64,
		},
		{"two", "crictl pull a b", "", `crictl: fakessh does not imitate these arguments: ["pull" "a" "b"]` + "\n", 64},
		{
			"another command", "crictl rmi a", "",
			`crictl: fakessh does not imitate these arguments: ["rmi" "a"]` + "\n", 64,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			res, err := l.runScript(t, tt.script)
			require.Equal(t, tt.status, exitStatusOf(t, err))
			require.Empty(t, cmp.Diff(tt.stdout, string(res.Stdout)))
			require.Empty(t, cmp.Diff(tt.stderr, string(res.Stderr)))
		})
	}
	require.Equal(t, []string{"registry.local/nexus:3.38.0"},
		fakeaccess.MachineOf(l.world.Machine("ncn-w001")).PulledImages())

	_, err := l.runScript(t,
		"crictl pull busybox; crictl pull docker.io/library/busybox:latest; crictl pull registry:5000/a@sha256:1234")
	require.NoError(t, err)
	res, err := l.runScript(t, "crictl images")
	require.NoError(t, err)
	var rows []string
	for _, line := range strings.Split(strings.TrimSpace(string(res.Stdout)), "\n")[1:] {
		f := strings.Fields(line)
		require.Len(t, f, 4)
		require.Len(t, f[2], 13)
		rows = append(rows, f[0]+" "+f[1])
	}
	require.Equal(t, []string{
		"docker.io/library/busybox latest", "registry.local/nexus 3.38.0", "registry:5000/a <none>",
	}, rows)
}

func exitStatusOf(t *testing.T, err error) int {
	t.Helper()
	var exit *lifecycle.ExitError
	if errors.As(err, &exit) {
		return exit.Status
	}
	require.NoError(t, err)
	return 0
}

// TestPullsAgree runs the script that pulls images, in memory and over SSH.
func TestPullsAgree(t *testing.T) {
	l := newSSHFixture(t, fakes.Layout{Workers: 2})
	fakeaccess.ClusterOf(l.world).FailImagePull("registry.local/absent:1")
	const name = "csm.pull-image"
	pull := func(r lifecycle.Runner, node, image string) commandResult {
		res, err := r.Run(contextWithTimeout(t), l.lookupNode(t, node),
			lifecycle.Command{Name: name, Script: csm.Scripts()[name], Args: []string{image}})
		return commandResult{
			Stdout: string(res.Stdout), Stderr: string(res.Stderr), Kind: lifecycle.KindOf(err),
			Status: exitStatusOf(t, err),
		}
	}
	for _, image := range []string{
		"registry.local/nexus:3.38.0", "registry.local/absent:1", "-h", "a b", "$(reboot)", "'; reboot; '", "*",
	} {
		native := pull(l.world.Exec(), "ncn-w001", image)
		require.Empty(t, cmp.Diff(native, pull(l.exec, "ncn-w002", image)), image)
	}
	require.Contains(t, fakeaccess.MachineOf(l.world.Machine("ncn-w001")).PulledImages(), "registry.local/nexus:3.38.0")
	require.Empty(t, cmp.Diff(fakeaccess.MachineOf(l.world.Machine("ncn-w001")).PulledImages(),
		fakeaccess.MachineOf(l.world.Machine("ncn-w002")).PulledImages()))
}

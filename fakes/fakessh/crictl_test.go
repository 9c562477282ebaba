package fakessh_test

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/imagename"
)

func TestCrictl(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Workers: 1})
	fakeaccess.ClusterOf(f.cluster).FailImagePull("registry.local/absent:1")
	nexus := imagename.ID("registry.local/nexus:3.38.0")

	tests := []struct {
		name, script, stdout, stderr string
		status                       int
	}{
		{
			name:   "none yet",
			script: "crictl images",
			stdout: "IMAGE               TAG                 IMAGE ID            SIZE\n",
		},
		{
			name:   "pull",
			script: "crictl pull registry.local/nexus:3.38.0",
			stdout: "Image is up to date for " + nexus + "\n",
		},
		{
			name:   "again",
			script: "/usr/bin/crictl pull -- registry.local/nexus:3.38.0 && echo ok",
			stdout: "Image is up to date for " + nexus + "\nok\n",
		},
		{
			name:   "refused",
			script: "crictl pull registry.local/absent:1 || echo status $?",
			stdout: "status 1\n",
			stderr: `FATA[0000] pulling image: rpc error: code = NotFound desc = failed to pull and unpack image ` +
				`"registry.local/absent:1": failed to resolve reference "registry.local/absent:1": registry.local/absent:1: not found` + "\n",
		},
		{
			name:   "no name",
			script: "crictl pull ''",
			stderr: "FATA[0000] Image name cannot be empty\n",
			status: 1,
		},
		{
			name:   "a name like an option",
			script: "crictl pull -- -h",
			stderr: "FATA[0000] pulling image: rpc error: code = Unknown desc = failed to parse image reference \"-h\": " +
				"invalid reference format\n",
			status: 1,
		},
		{
			name:   "no subcommand",
			script: "crictl",
			stderr: "crictl: fakessh does not imitate these arguments: []\n",
			status: 64,
		},
		{
			name:   "unsupported option",
			script: "crictl pull --creds a:b x",
			stderr: `crictl: fakessh does not imitate these arguments: ["pull" "--creds" "a:b" "x"]` + "\n",
			status: 64,
		},
		{
			name:   "two",
			script: "crictl pull a b",
			stderr: `crictl: fakessh does not imitate these arguments: ["pull" "a" "b"]` + "\n",
			status: 64,
		},
		{
			name:   "another command",
			script: "crictl rmi a",
			stderr: `crictl: fakessh does not imitate these arguments: ["rmi" "a"]` + "\n",
			status: 64,
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			res, err := f.runScript(t, tt.script)

			require.Equal(t, tt.status, exitStatusOf(t, err))
			require.Empty(t, cmp.Diff(tt.stdout, string(res.Stdout)))
			require.Empty(t, cmp.Diff(tt.stderr, string(res.Stderr)))
		})
	}

	require.Equal(t, []string{"registry.local/nexus:3.38.0"},
		fakeaccess.MachineOf(f.cluster.Machine("ncn-w001")).PulledImages())

	_, err := f.runScript(t,
		"crictl pull busybox; crictl pull docker.io/library/busybox:latest; crictl pull registry:5000/a@sha256:1234")
	require.NoError(t, err)
	res, err := f.runScript(t, "crictl images")
	require.NoError(t, err)

	var rows []string
	for _, line := range strings.Split(strings.TrimSpace(string(res.Stdout)), "\n")[1:] {
		fields := strings.Fields(line)
		require.Len(t, fields, 4)
		require.Len(t, fields[2], 13)
		rows = append(rows, fields[0]+" "+fields[1])
	}
	require.Equal(t, []string{
		"docker.io/library/busybox latest", "registry.local/nexus 3.38.0", "registry:5000/a <none>",
	}, rows)
}

// TestPullsAgree runs the script that pulls images, in memory and over SSH.
func TestPullsAgree(t *testing.T) {
	f := newSSHFixture(t, fakes.Layout{Workers: 2})
	fakeaccess.ClusterOf(f.cluster).FailImagePull("registry.local/absent:1")
	pull := func(r lifecycle.Runner, node, image string) commandResult {
		return f.runToExit(t, r, node, "csm.pull-image", nil, image)
	}

	images := []string{
		"registry.local/nexus:3.38.0", "registry.local/absent:1", "-h", "a b", "$(reboot)", "'; reboot; '", "*",
	}
	for _, image := range images {
		t.Run(image, func(t *testing.T) {
			inMemory := pull(f.cluster.Exec(), "ncn-w001", image)
			require.Empty(t, cmp.Diff(inMemory, pull(f.exec, "ncn-w002", image)), image)
		})
	}

	pulled := fakeaccess.MachineOf(f.cluster.Machine("ncn-w001")).PulledImages()
	require.Contains(t, pulled, "registry.local/nexus:3.38.0")
	require.Empty(t, cmp.Diff(pulled, fakeaccess.MachineOf(f.cluster.Machine("ncn-w002")).PulledImages()))
}

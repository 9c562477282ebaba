package fakes_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/power"
)

func runImagePull(t *testing.T, cluster *fakes.Cluster, node, image string) (lifecycle.Result, error) {
	t.Helper()
	n, err := cluster.Node(t.Context(), node)
	require.NoError(t, err)
	return cluster.Exec().Run(t.Context(), n, lifecycle.Command{
		Name: "csm.pull-image", Script: "crictl pull IMAGE", Args: []string{image},
	})
}

func TestContainerImages(t *testing.T) {
	const nexus = "registry.local/nexus:3.38.0"
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fastLayout)
		m := cluster.Machine("ncn-w001")
		require.Empty(t, fakeaccess.MachineOf(m).PulledImages())

		res, err := runImagePull(t, cluster, "ncn-w001", nexus)
		require.NoError(t, err)
		require.Regexp(t, `^Image is up to date for sha256:[0-9a-f]{64}\n$`, string(res.Stdout))

		again, err := runImagePull(t, cluster, "ncn-w002", nexus)
		require.NoError(t, err)
		require.Equal(t, res.Stdout, again.Stdout, "an image has one ID")

		_, err = runImagePull(t, cluster, "ncn-w001", "busybox")
		require.NoError(t, err)
		require.Equal(t, []string{"busybox", nexus}, fakeaccess.MachineOf(m).PulledImages())
		require.Equal(t, []string{nexus}, fakeaccess.MachineOf(cluster.Machine("ncn-w002")).PulledImages())
		require.Len(t, cluster.Calls(), 3)

		fakeaccess.ClusterOf(cluster).FailImagePull("docker.io/library/alpine:latest")
		failures := map[string]string{
			"alpine": `FATA[0000] pulling image: rpc error: code = NotFound desc = failed to pull and unpack image ` +
				`"docker.io/library/alpine:latest": failed to resolve reference "docker.io/library/alpine:latest": docker.io/library/alpine:latest: not found` + "\n",
			"a b": `FATA[0000] pulling image: rpc error: code = Unknown desc = failed to parse image reference "a b": invalid reference format` + "\n",
			"-h":  `FATA[0000] pulling image: rpc error: code = Unknown desc = failed to parse image reference "-h": invalid reference format` + "\n",
			"":    "FATA[0000] Image name cannot be empty\n",
		}
		for image, want := range failures {
			res, err := runImagePull(t, cluster, "ncn-w001", image)
			var exit *lifecycle.ExitError
			require.ErrorAs(t, err, &exit, image)
			require.Equal(t, 1, exit.Status)
			require.Equal(t, want, string(res.Stderr))
			require.Empty(t, res.Stdout)
		}

		cluster.Fail(fakes.Exec.Command("csm.pull-image").On("ncn-w003"), lifecycle.Unavailable)
		_, err = runImagePull(t, cluster, "ncn-w003", nexus)
		require.ErrorIs(t, err, lifecycle.Unavailable)

		setPowerAndWait(t, cluster, "ncn-w001", power.ActionOff)
		setPowerAndWait(t, cluster, "ncn-w001", power.ActionOn)
		time.Sleep(30 * time.Second)
		require.Len(t, fakeaccess.MachineOf(m).PulledImages(), 2, "the images survive a reboot")

		reinstallNode(t, cluster, "ncn-w001")
		require.Empty(t, fakeaccess.MachineOf(m).PulledImages())
		require.Equal(t, []string{nexus}, fakeaccess.MachineOf(cluster.Machine("ncn-w002")).PulledImages())
	})
}

// A program that is restricted to one node may pull images on other nodes, but change nothing else.
func TestContainerImagesForOthers(t *testing.T) {
	cluster := fakes.New(fastLayout)
	cluster.RestrictWritesTo("ncn-w001")

	_, err := runImagePull(t, cluster, "ncn-w002", "busybox")
	require.NoError(t, err)
	require.Empty(t, cluster.Check())

	require.NoError(t, cluster.CPS().Project(t.Context(), "ncn-w002"))
	require.Len(t, cluster.Check(), 1)
}

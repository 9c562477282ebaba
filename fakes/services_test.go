package fakes_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn/services"
	"github.com/ncnkit/lifecycle/power"
)

// fastLayout is a layout whose machines need 30 s from power-on to the end of cloud-init.
var fastLayout = fakes.Layout{Release: fakes.CSM12, Masters: 1, Workers: 3, POST: 10 * time.Second, Boot: 20 * time.Second, PowerDelay: time.Second, Pace: 1}

func sendPowerAction(t *testing.T, w *fakes.Cluster, node string, a power.Action) {
	t.Helper()
	bmc := power.BMC{Host: w.Machine(node).BMC()}
	require.NoError(t, w.Power().Do(t.Context(), bmc, a))
	time.Sleep(time.Second)
	w.Advance()
}

// reinstallNode ends when cloud-init does.
func reinstallNode(t *testing.T, w *fakes.Cluster, node string) {
	t.Helper()
	m := w.Machine(node)
	before := m.Generation()
	sendPowerAction(t, w, node, power.ActionOff)
	m.Disks(func(disks []*fakes.Device) []*fakes.Device {
		for _, d := range disks {
			d.Children, d.Signature = nil, ""
		}
		return disks
	})
	require.NoError(t, w.Power().SetBoot(t.Context(), power.BMC{Host: m.BMC()}, power.Boot{Device: power.PXE}))
	sendPowerAction(t, w, node, power.ActionOn)
	time.Sleep(30 * time.Second)
	require.Equal(t, before+1, m.Generation())
}

func cfsComponent(t *testing.T, w *fakes.Cluster, node string) services.Component {
	t.Helper()
	comp, err := w.CFS().Component(t.Context(), w.Machine(node).XName())
	require.NoError(t, err)
	return comp
}

const desired = "management-23.11"

var configured = services.Component{Status: services.FullyConfigured, Enabled: true, Desired: desired}

// TestConfigurationAfterAnInstallation follows a component from one installation of its node to the end of the next.
func TestConfigurationAfterAnInstallation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fastLayout)
		pending := services.Component{Status: services.Configuring, Enabled: true, Desired: desired}
		require.Equal(t, configured, cfsComponent(t, w, "ncn-w001"))

		reinstallNode(t, w, "ncn-w001")
		old := services.Component{Status: services.FullyConfigured, Enabled: false, Desired: desired}
		require.Equal(t, old, cfsComponent(t, w, "ncn-w001"), "what CFS knew of the old system is no news of the new one")
		require.Equal(t, configured, cfsComponent(t, w, "ncn-w002"))
		time.Sleep(5*time.Second - time.Millisecond)
		require.Equal(t, old, cfsComponent(t, w, "ncn-w001"))
		time.Sleep(time.Millisecond)
		require.Equal(t, pending, cfsComponent(t, w, "ncn-w001"))
		time.Sleep(60*time.Second - time.Millisecond)
		require.Equal(t, pending, cfsComponent(t, w, "ncn-w001"))
		time.Sleep(time.Millisecond)
		require.Equal(t, configured, cfsComponent(t, w, "ncn-w001"))

		sendPowerAction(t, w, "ncn-w001", power.ActionOff) // a boot from its disks changes nothing
		sendPowerAction(t, w, "ncn-w001", power.ActionOn)
		for range 12 {
			time.Sleep(10 * time.Second)
			require.Equal(t, configured, cfsComponent(t, w, "ncn-w001"))
		}
	})
}

// TestConfigurationIsInterrupted cuts the power between the report and the end of the configuration.
func TestConfigurationIsInterrupted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fastLayout)
		reinstallNode(t, w, "ncn-w001")
		time.Sleep(6 * time.Second)
		sendPowerAction(t, w, "ncn-w001", power.ActionOff)
		time.Sleep(time.Hour)
		require.Equal(t, services.Configuring, cfsComponent(t, w, "ncn-w001").Status, "nobody configures a node that is off")
		sendPowerAction(t, w, "ncn-w001", power.ActionOn)
		time.Sleep(10*time.Second + 5*time.Second) // from its disks, and the report
		require.Equal(t, services.Configuring, cfsComponent(t, w, "ncn-w001").Status)
		time.Sleep(60 * time.Second)
		require.Equal(t, configured, cfsComponent(t, w, "ncn-w001"))
	})
}

func TestSetComponent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fastLayout)
		xname := w.Machine("ncn-w001").XName()
		failed := services.Component{Status: services.FailedConfig, Enabled: true, Desired: desired, Errors: 3}
		reinstallNode(t, w, "ncn-w001")
		time.Sleep(6 * time.Second)
		w.SetComponent(xname, failed)
		time.Sleep(time.Hour)
		require.Equal(t, failed, cfsComponent(t, w, "ncn-w001"), "what a test has set stays")
		reinstallNode(t, w, "ncn-w001")
		time.Sleep(time.Hour)
		require.Equal(t, configured, cfsComponent(t, w, "ncn-w001"), "until the next installation")

		w.SetComponent(xname, services.Component{Status: services.Unconfigured})
		reinstallNode(t, w, "ncn-w001")
		time.Sleep(time.Hour)
		require.Equal(t, services.Component{Status: services.Unconfigured, Enabled: true}, cfsComponent(t, w, "ncn-w001"), "nothing is desired")

		_, err := w.CFS().Component(t.Context(), "x1000c0s0b0n0")
		require.ErrorIs(t, err, lifecycle.NotFound)
		w.SetComponent("x1000c0s0b0n0", failed)
		comp, err := w.CFS().Component(t.Context(), "x1000c0s0b0n0")
		require.NoError(t, err)
		require.Equal(t, failed, comp)
	})
}

func TestConfigurationFaults(t *testing.T) {
	w := fakes.NewCluster(t, fastLayout)
	w.Fail(fakes.CFSRead.On("ncn-w001"), lifecycle.Denied)
	require.Equal(t, configured, cfsComponent(t, w, "ncn-w002"))
	_, err := w.CFS().Component(t.Context(), w.Machine("ncn-w001").XName())
	require.ErrorIs(t, err, lifecycle.Denied)
	w.SetComponent(w.Machine("ncn-w001").XName(), services.Component{Status: services.Configuring})
	w.Stale(fakes.CFSRead.On("ncn-w001"))
	require.Equal(t, configured, cfsComponent(t, w, "ncn-w001"))
	require.Equal(t, services.Configuring, cfsComponent(t, w, "ncn-w001").Status)
	require.Empty(t, w.Calls(), "to look changes nothing")
}

func projectorStates(t *testing.T, w *fakes.Cluster, nodes ...string) map[string]string {
	t.Helper()
	list, err := w.CPS().Projectors(t.Context(), nodes...)
	require.NoError(t, err)
	states := map[string]string{}
	for _, p := range list {
		require.Regexp(t, `^cray-cps-cm-pm-[a-z0-9]{5}$`, p.Pod)
		states[p.Node] = p.State
	}
	return states
}

func TestProjectors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fastLayout)
		cps := w.CPS()
		require.Equal(t, map[string]string{"ncn-w001": "running"}, projectorStates(t, w))
		require.Empty(t, projectorStates(t, w, "ncn-w002"))

		require.NoError(t, cps.Project(t.Context(), "ncn-w002"))
		require.Equal(t, map[string]string{"ncn-w001": "running", "ncn-w002": "waiting"}, projectorStates(t, w))
		time.Sleep(10*time.Second - time.Millisecond)
		require.Equal(t, map[string]string{"ncn-w002": "waiting"}, projectorStates(t, w, "ncn-w002"))
		time.Sleep(time.Millisecond)
		require.Equal(t, map[string]string{"ncn-w001": "running", "ncn-w002": "running"}, projectorStates(t, w, "ncn-w001", "ncn-w002", "ncn-m001"))

		before, err := cps.Projectors(t.Context())
		require.NoError(t, err)
		require.NoError(t, cps.Project(t.Context(), "ncn-w001"))
		after, err := cps.Projectors(t.Context())
		require.NoError(t, err)
		require.Empty(t, cmp.Diff(before, after), "a node that has one keeps it")
		for _, node := range []string{"ncn-m001", "ncn-w009"} {
			require.ErrorIs(t, cps.Project(t.Context(), node), lifecycle.NotFound, node)
		}
	})
}

// TestProjectorsEnd: a projector is gone with the boot of its node, and does not come back by itself.
func TestProjectorsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fastLayout)
		old, err := w.CPS().Projectors(t.Context())
		require.NoError(t, err)
		sendPowerAction(t, w, "ncn-w001", power.ActionOff)
		require.Empty(t, projectorStates(t, w))
		require.NoError(t, w.CPS().Project(t.Context(), "ncn-w001"))
		time.Sleep(time.Minute)
		require.Equal(t, map[string]string{"ncn-w001": "waiting"}, projectorStates(t, w), "the node is down")
		sendPowerAction(t, w, "ncn-w001", power.ActionOn)
		time.Sleep(10*time.Second + 10*time.Second)
		require.Equal(t, map[string]string{"ncn-w001": "running"}, projectorStates(t, w), "10 s after it came up")
		found, err := w.CPS().Projectors(t.Context())
		require.NoError(t, err)
		require.NotEqual(t, old[0].Pod, found[0].Pod, "another pod, another name")

		sendPowerAction(t, w, "ncn-w001", power.ActionCycle)
		time.Sleep(time.Hour)
		require.Empty(t, projectorStates(t, w))
	})
}

func TestProjectorDoors(t *testing.T) {
	w := fakes.NewCluster(t, fastLayout)
	w.SetProjector("ncn-w003", "terminated")
	w.SetProjector("ncn-w001", "")
	require.Equal(t, map[string]string{"ncn-w003": "terminated"}, projectorStates(t, w))

	w.Fail(fakes.CPSRead.On(""), lifecycle.Unavailable)
	_, err := w.CPS().Projectors(t.Context())
	require.ErrorIs(t, err, lifecycle.Unavailable)
	w.LoseReply(fakes.CPSDeploy.On("ncn-w001"))
	require.ErrorIs(t, w.CPS().Project(t.Context(), "ncn-w001"), lifecycle.Unknown)
	require.Contains(t, projectorStates(t, w), "ncn-w001", "its effect happened")
	require.Len(t, w.Calls(), 1)

	w.RemoveCPS()
	_, err = w.CPS().Projectors(t.Context())
	require.ErrorIs(t, err, lifecycle.NotFound)
	require.ErrorIs(t, w.CPS().Project(t.Context(), "ncn-w002"), lifecycle.NotFound)
}

func runImagePull(t *testing.T, w *fakes.Cluster, node, image string) (lifecycle.Result, error) {
	t.Helper()
	n, err := w.Node(t.Context(), node)
	require.NoError(t, err)
	return w.Exec().Run(t.Context(), n, lifecycle.Command{Name: "ncn.pull-image", Script: "crictl pull IMAGE", Args: []string{image}})
}

func TestContainerImages(t *testing.T) {
	const nexus = "registry.local/nexus:3.38.0"
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fastLayout)
		m := w.Machine("ncn-w001")
		require.Empty(t, m.Images())
		res, err := runImagePull(t, w, "ncn-w001", nexus)
		require.NoError(t, err)
		require.Regexp(t, `^Image is up to date for sha256:[0-9a-f]{64}\n$`, string(res.Stdout))
		again, err := runImagePull(t, w, "ncn-w002", nexus)
		require.NoError(t, err)
		require.Equal(t, res.Stdout, again.Stdout, "an image has one ID")
		_, err = runImagePull(t, w, "ncn-w001", "busybox")
		require.NoError(t, err)
		require.Equal(t, []string{"busybox", nexus}, m.Images())
		require.Equal(t, []string{nexus}, w.Machine("ncn-w002").Images())
		require.Len(t, w.Calls(), 3)

		w.RefuseImage("docker.io/library/alpine:latest")
		for image, want := range map[string]string{
			"alpine": `FATA[0000] pulling image: rpc error: code = NotFound desc = failed to pull and unpack image ` +
				`"docker.io/library/alpine:latest": failed to resolve reference "docker.io/library/alpine:latest": docker.io/library/alpine:latest: not found` + "\n",
			"a b": `FATA[0000] pulling image: rpc error: code = Unknown desc = failed to parse image reference "a b": invalid reference format` + "\n",
			"-h":  `FATA[0000] pulling image: rpc error: code = Unknown desc = failed to parse image reference "-h": invalid reference format` + "\n",
			"":    "FATA[0000] Image name cannot be empty\n",
		} {
			res, err := runImagePull(t, w, "ncn-w001", image)
			var exit *lifecycle.ExitError
			require.ErrorAs(t, err, &exit, image)
			require.Equal(t, 1, exit.Status)
			require.Equal(t, want, string(res.Stderr))
			require.Empty(t, res.Stdout)
		}
		w.Fail(fakes.Exec.Command("ncn.pull-image").On("ncn-w003"), lifecycle.Unavailable)
		_, err = runImagePull(t, w, "ncn-w003", nexus)
		require.ErrorIs(t, err, lifecycle.Unavailable)

		sendPowerAction(t, w, "ncn-w001", power.ActionOff)
		sendPowerAction(t, w, "ncn-w001", power.ActionOn)
		time.Sleep(30 * time.Second)
		require.Len(t, m.Images(), 2, "a boot from the disks finds them")
		reinstallNode(t, w, "ncn-w001")
		require.Empty(t, m.Images())
		require.Equal(t, []string{nexus}, w.Machine("ncn-w002").Images())
	})
}

// TestImagesForOthers: the run for one node may give images to the others, and nothing else.
func TestContainerImagesForOthers(t *testing.T) {
	w := fakes.New(fastLayout)
	w.Confine("ncn-w001")
	_, err := runImagePull(t, w, "ncn-w002", "busybox")
	require.NoError(t, err)
	require.Empty(t, w.Check())
	require.NoError(t, w.CPS().Project(t.Context(), "ncn-w002"))
	require.Len(t, w.Check(), 1)
}

func TestQualifyImage(t *testing.T) {
	for image, want := range map[string]string{
		"nginx":                               "docker.io/library/nginx:latest",
		"nginx:1.27":                          "docker.io/library/nginx:1.27",
		"sonatype/nexus3:3.38":                "docker.io/sonatype/nexus3:3.38",
		"registry.local/nexus":                "registry.local/nexus:latest",
		"localhost/nexus":                     "localhost/nexus:latest",
		"registry:5000/a/b/nexus":             "registry:5000/a/b/nexus:latest",
		"artifactory.algol60.net/n:1@sha256:": "artifactory.algol60.net/n:1@sha256:",
	} {
		require.Equal(t, want, fakes.QualifyImage(image), image)
	}
}

// The configuration service sees a node that a test has made wait.
func ExampleCluster_CFS() {
	w := fakes.New(fakes.Layout{Workers: 1})
	xname := w.Machine("ncn-w001").XName()
	w.SetComponent(xname, services.Component{Status: services.Configuring, Enabled: true, Desired: "management-23.11"})
	comp, err := w.CFS().Component(context.Background(), xname)
	fmt.Println(comp.Desired, comp.Status, err)
	// Output: management-23.11 pending <nil>
}

func ExampleCluster_CPS() {
	w := fakes.New(fakes.Layout{Workers: 2})
	w.SetProjector("ncn-w002", "waiting")
	all, err := w.CPS().Projectors(context.Background())
	for _, p := range all {
		fmt.Println(p.Node, p.State)
	}
	fmt.Println(err)
	// Output:
	// ncn-w001 running
	// ncn-w002 waiting
	// <nil>
}

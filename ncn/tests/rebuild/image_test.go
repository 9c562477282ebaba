package rebuild_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// editBSSEntry changes a node's entry as another program would.
func editBSSEntry(n *rig.NodeFixture, edit func(*bss.Entry) error) {
	require.NoError(n.T, bss.Update(fakes.AllowUnsafe(n.T.Context()), n.BSS(), n.Machine.XName(), edit))
}

// Another program reads the entry before the job sets the image, and writes its copy back later.
func TestWorkerIsNotReinstalledWithItsOldImage(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		old := rig.GetBSSEntry(t, n.Cluster, n.Machine.XName())
		n.After("boot-parameters", func() {
			editBSSEntry(n, func(e *bss.Entry) error {
				e.Params = old.Params + " audit=1"
				return nil
			})
		})

		err := n.Jobs().Execute(t.Context(), n.Submit(rig.UpgradeSpec(n.Name)))

		require.ErrorContains(t, err, "replaced the planned image ncn-images/k8s/0.2.99")
		require.Equal(t, 1, n.Machine.Generation())
		require.False(t, rig.IsArmed(t, n.Cluster, n.Name))
	})
}

func TestUpgradeStopsUntilItsImageIsInBSSAgain(t *testing.T) {
	type test struct {
		node, after          string // the image is undone after this step
		part                 string // default: metal.server
		isDead, destroysOSDs bool
	}
	tests := map[string]test{
		"worker that is off":   {node: "ncn-w002", after: "power-off"},
		"kernel":               {node: "ncn-w002", after: "boot-parameters", part: "kernel"},
		"initrd":               {node: "ncn-w002", after: "boot-parameters", part: "initrd"},
		"master":               {node: "ncn-m002", after: "boot-parameters"},
		"master that is off":   {node: "ncn-m002", after: "power-off"},
		"storage":              {node: "ncn-s002", after: "boot-parameters"},
		"storage that is off":  {node: "ncn-s002", after: "power-off"},
		"storage without OSDs": {node: "ncn-s002", after: "boot-parameters", destroysOSDs: true},
		"unreachable worker":   {node: "ncn-w002", after: "boot-parameters", isDead: true},
		"unreachable storage":  {node: "ncn-s002", after: "boot-parameters", isDead: true, destroysOSDs: true},
	}

	for name, tt := range level.SampleNamed(t, tests, "worker that is off", "kernel", "initrd", "storage") {
		t.Run(name, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM12, tt.node, func(t *testing.T, n *rig.NodeFixture) {
				n.PollLessOften()
				spec, old := rig.UpgradeSpec(n.Name), rig.GetBSSEntry(t, n.Cluster, n.Machine.XName())
				if n.IsStorage() {
					spec.Image = nil
				}
				consent := ncn.Consent{Unreachable: tt.isDead}
				if tt.destroysOSDs {
					consent.Accept = map[string]string{ncn.LossOSDs: rig.Reason}
				}
				spec.Consent = map[string]ncn.Consent{n.Name: consent}
				if tt.isDead {
					n.MustRunOps(ncn.Backup)
					n.LosePower()
				}
				n.After(tt.after, func() {
					editBSSEntry(n, func(e *bss.Entry) error { return undoImage(e, old, tt.part) })
				})

				id := n.Submit(spec)
				err := n.Jobs().Execute(t.Context(), id)

				require.ErrorContains(t, err, "another program has replaced the")
				require.Equal(t, 1, n.Machine.Generation())

				require.NoError(t, n.ContinueJob(n.Jobs(), id))
				require.Contains(t, rig.BootedImage(t, n.Cluster, n.Name), "/0.2.99")
			})
		})
	}
}

// undoImage copies one part of the image from old, and leaves the node armed.
func undoImage(e *bss.Entry, old bss.Entry, part string) error {
	switch part {
	case "kernel":
		e.Kernel = old.Kernel
		return nil
	case "initrd":
		e.Initrd = old.Initrd
		return nil
	}
	params := bss.ParseParams(e.Params)
	server, _ := bss.ParseParams(old.Params).Get("metal.server")
	err := params.Set("metal.server", server)
	e.Params = params.String()
	return err
}

func TestRebuildDoesNotWipeANodeWhoseImageChangedDuringTheDrain(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		other := bss.Image{Path: "ncn-images/k8s", Version: "0.2.99"}
		n.After("drain", func() {
			editBSSEntry(n, func(e *bss.Entry) error { return bss.SetImage(e, ncn.Worker, other) })
		})

		err := n.RunOp(ncn.Rebuild)

		require.ErrorContains(t, err, "replaced the planned image")
		rig.RequireNotErased(t, n.Cluster, n.Name)
	})
}

func TestImageThatChangesAfterThePowerOnFailsTheRebuild(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		other := bss.Image{Path: "ncn-images/k8s", Version: "0.2.99"}
		n.After("power-on", func() {
			editBSSEntry(n, func(e *bss.Entry) error { return bss.SetImage(e, ncn.Worker, other) })
		})

		err := n.RunOp(ncn.Rebuild)

		require.ErrorContains(t, err, "the node booted ncn-images/k8s/0.2.99, but the plan has")
	})
}

// Whichever read of the last check fails, the node must not boot an image that nobody has seen.
func TestFailedReadOfBSSDoesNotHideAReplacedImage(t *testing.T) {
	for _, part := range []string{"kernel", "metal.server"} {
		for failing := 1; failing <= 5; failing++ {
			t.Run(fmt.Sprint(part, ", read ", failing), func(t *testing.T) {
				rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
					old, reads := rig.GetBSSEntry(t, n.Cluster, n.Machine.XName()), 0
					n.After("power-off", func() {
						editBSSEntry(n, func(e *bss.Entry) error { return undoImage(e, old, part) })
					})
					n.OnCall(func(call fakes.Call) error {
						if call.Op != fakes.BSSGet || call.By.Step != "power-on" {
							return nil
						}
						if reads++; reads == failing {
							return lifecycle.Denied.Errorf("the token has expired")
						}
						return nil
					}, nil)

					require.Error(t, n.Jobs().Execute(t.Context(), n.Submit(rig.UpgradeSpec(n.Name))))

					require.Equal(t, 1, n.Machine.Generation())
				})
			})
		}
	}
}

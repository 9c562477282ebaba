package checks_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// The workers' suite wants three ready pods of each etcd (csm-testing 1.6, etcd_health_check.sh).
// With three workers, it can pass only after the uncordon, where HPE runs it.
func TestHealthyWorkerIsRebuiltWithEtcdPodsOnDistinctNodes(t *testing.T) {
	for _, workers := range []int{3, 4} {
		layout := fakes.Layout{Masters: 3, Workers: workers, Storage: 3}
		rig.Subtest(t, fmt.Sprint(workers, " workers"), layout, func(_ *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			f.AddEtcdOnDistinctNodes()

			f.RunAll("ncn-w002", ncn.OpRebuild)
		})
	}
}

// A client without multipathd loses its root file system when the worker reboots (docs-csm,
// known_issues/enable_iscsid_multipathd.md).
func TestWorkerStaysUpWhileAClientCannotFailOver(t *testing.T) {
	tests := map[string]func(*rig.Fixture){
		"from the start":  (*rig.Fixture).StopMultipath,
		"after the drain": func(f *rig.Fixture) { f.After("drain", f.StopMultipath) },
	}

	for _, op := range []ncn.Op{ncn.OpRebuild, ncn.OpReboot} {
		for when, stopMultipath := range tests {
			rig.Subtest(t, string(op)+", "+when, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
				f.PollLessOften()
				f.EnableISCSIProjection("ncn-w001", "ncn-w002", "ncn-w003")
				stopMultipath(f)
				boot := f.Machine("ncn-w002").BootID()

				require.ErrorContains(t, f.Run(op, "ncn-w002"), "multipathd")

				require.Equal(t, boot, f.Machine("ncn-w002").BootID())
			})
		}
	}
}

func TestTestThatFailsBeforehandErasesNoNode(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		f.FailGossTest("ncn-w001", "bgp-neighbor")

		require.ErrorContains(t, f.Run(ncn.OpUpgrade, "ncn-w001", "ncn-w002"), "bgp-neighbor")

		require.False(t, slices.ContainsFunc(f.Calls(), func(c fakes.Call) bool { return c.By.Target == "ncn-w001" }))
		require.Equal(t, rig.NeverReinstalled, f.Machine("ncn-w001").Generation())
	})
}

func TestNodeThatFailsItsTestsCanBeRepaired(t *testing.T) {
	const node = "ncn-w002"
	tests := map[string]func(*rig.Fixture){
		"not ready": func(f *rig.Fixture) { f.Kubernetes().StopKubelet(node) },
		"cordoned":  func(f *rig.Fixture) { f.Kubernetes().Cordon(node, "alice") },
		"waived":    func(f *rig.Fixture) { f.Spec.Waive = ncn.Waivers{"validate-before": "the repair"} },
	}

	for name, takeOut := range tests {
		rig.Subtest(t, name, rig.SmallestCSM(), func(_ *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			f.FailGossTest(node, "mounts-worker")
			takeOut(f)
			time.Sleep(10 * time.Minute) // until Kubernetes has noticed a stopped kubelet
			f.After("boot", func() { f.FixGossTest(node, "mounts-worker", 0) })

			f.RunAll(node, ncn.OpRebuild)
		})
	}
}

// A test of the node itself cordons it again if it fails after the uncordon. A cluster-wide test
// does not.
func TestLateFailureOfItsOwnTestCordonsTheNodeAgain(t *testing.T) {
	const node = "ncn-w002"
	for _, op := range []ncn.Op{ncn.OpRebuild, ncn.OpReboot, ncn.OpUncordon} {
		for title, wantCordoned := range map[string]bool{"mounts-worker": true, "service-etcd-health": false} {
			rig.Subtest(t, string(op)+"/"+title, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
				f.PollLessOften()
				f.PrepareFor(op, node)
				f.After("uncordon", func() { f.FailGossTest(node, title) })
				id, err := f.Jobs().Submit(t.Context(), f.NewSpec(op, node))
				require.NoError(t, err)

				rig.RequireFailedCheck(t, f.Jobs().Execute(t.Context(), id), "validate")
				require.Equal(t, wantCordoned, f.IsCordoned(node))

				boot := f.Machine(node).BootID()
				require.NoError(t, f.Jobs().Continue(t.Context(), id))
				rig.RequireFailedCheck(t, f.Jobs().Execute(t.Context(), id), "validate")

				f.FixGossTest(node, title, 0)
				require.NoError(t, f.Jobs().Continue(t.Context(), id))
				require.NoError(t, f.Jobs().Execute(t.Context(), id))
				require.False(t, f.IsCordoned(node))
				require.Equal(t, boot, f.Machine(node).BootID())
			})
		}
	}
}

func TestOnlyARollbackGoesBackToAnOlderRelease(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		const id = "aaaaaaaa-0000-4000-8000-000000000017"
		f.AddBootImage("boot-images/"+id, "secure-kubernetes-7.2.18-x86_64.squashfs")
		host := f.Site.Host("ncn-w002")
		prepared := ncn.Waive("release-upgrade", "prepared by hand")
		require.NoError(t, ncn.Rebuild(t.Context(), host, ncn.Worker, ncn.Image("boot-images", id), prepared))

		rig.RequireFailedCheck(t, f.Run(ncn.OpUpgrade, host.Name), "image-release")
		f.RunAll(host.Name, ncn.OpRollback)

		f.Machine(host.Name).PowerOff() // the release is now read from its peers
		err := ncn.SetBootParameters(t.Context(), host, ncn.Image("ncn-images/k8s", "0.1.110"))
		rig.RequireFailedCheck(t, err, "image-release")
	})
}

// The routes test queries SLS through the gateway (csm-testing, check_static_routes.sh).
func TestFaultOfTheGatewayCordonsNoNode(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		f.After("uncordon", func() {
			f.FailGossTest("ncn-w002", "k8s-istio-pods-running")
			f.FailGossTest("ncn-w002", "static-routes")
		})

		rig.RequireFailedCheck(t, f.Run(ncn.OpReboot, "ncn-w002"), "validate")

		require.False(t, f.IsCordoned("ncn-w002"))
	})
}

// prerequisites.sh installs the tests of the next release, in which Spire has moved.
func TestTestsOfTheNextReleaseCountOnlyOnItsImage(t *testing.T) {
	layout := rig.SmallestCSM()
	layout.Release = fakes.CSM14
	rig.Run(t, layout, func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		rig.AddLaterImages(f.Cluster)
		rig.PutFile(t, f.Cluster, "ncn-m001", "/etc/cray/upgrade/csm/csm-1.5.2/prereqs.done", "")
		f.FailGossTest("ncn-w002", "spire-healthcheck")

		rig.RequireFailedCheck(t, f.Run(ncn.OpUpgrade, "ncn-w002"), "validate-before")

		f.Spec.Image = &ncn.ImageRef{Path: "boot-images", Version: rig.ImageOfCSM15}
		rig.RequireFailedCheck(t, f.Run(ncn.OpUpgrade, "ncn-w002"), "validate")
	})
}

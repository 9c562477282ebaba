package checks_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestUnfitNodeIsCordonedHoweverTheRunEnds(t *testing.T) {
	unfit := ncn.Unfit(errors.New("an OSD crashes"))

	rig.Subtest(t, "cancel", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		cancelAndFail := func(_ context.Context, task ncn.Task) error {
			_ = f.Jobs().Cancel(t.Context(), task.Job, "enough")
			return unfit
		}
		f.Site.Checks = []ncn.Check{{Name: "osds", Before: ncn.NextNode, Run: cancelAndFail}}

		require.ErrorIs(t, f.Run(ncn.OpReboot, "worker1"), lifecycle.Canceled)

		require.True(t, f.IsCordoned("worker1"))
	})

	rig.Subtest(t, "new owner", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		fail := func(context.Context, ncn.Task) error { return unfit }
		f.Site.Checks = []ncn.Check{{Name: "osds", Before: ncn.NextNode, Run: fail}}
		id, err := f.Jobs().Submit(t.Context(), f.NewSpec(ncn.OpReboot, "worker1"))
		require.NoError(t, err)
		ctx, kill := context.WithCancel(t.Context())
		f.After("settle-osds", kill)
		require.ErrorIs(t, f.Jobs().Execute(ctx, id), lifecycle.Canceled)

		rig.RequireFailedCheck(t, f.Jobs().Execute(t.Context(), id), "osds")

		require.True(t, f.IsCordoned("worker1"))
	})
}

func TestNodeThatDiesDuringItsChecksIsNotReturned(t *testing.T) {
	const soakTime = 9 * time.Minute // how long the site's check takes
	tests := map[string]func(*rig.Fixture){
		"kubelet dies first": func(f *rig.Fixture) {
			f.Kubernetes().StopKubelet("worker2")
			time.Sleep(soakTime)
		},
		"kubelet dies last": func(f *rig.Fixture) {
			time.Sleep(soakTime)
			f.Kubernetes().StopKubelet("worker2")
		},
		"node restarts": func(f *rig.Fixture) {
			f.Machine("worker2").Reboot()
			time.Sleep(soakTime)
		},
	}

	for name, harm := range tests {
		for _, stage := range []ncn.CheckStage{ncn.Return, ncn.NextNode} {
			for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpRebuild} {
				name := fmt.Sprintf("%s/%s/%s", name, stage, op)
				rig.Subtest(t, name, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
					f.PollLessOften()
					f.Site.Checks = []ncn.Check{
						{Name: "soak", Before: stage, Run: func(context.Context, ncn.Task) error {
							harm(f)
							return nil
						}},
					}

					rig.RequireFailedCheck(t, f.Run(op, "worker2"), "healthy")

					require.True(t, f.IsCordoned("worker2"))
				})
			}
		}
	}
}

func TestImageThatBreaksADaemonSetStopsAtTheFirstNode(t *testing.T) {
	rig.Subtest(t, "upgrade", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		f.After("wait-healthy", func() { f.SetPodsReady("flannel", "worker1", "False") })

		for range 2 { // the second plan finds the pod broken
			rig.RequireFailedCheck(t, f.Run(ncn.OpUpgrade, "worker1", "worker2", "worker3"), "daemonsets")
		}

		require.Equal(t, rig.NeverReinstalled, f.Machine("worker2").Generation())
	})

	rig.Subtest(t, "dead node", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		f.Machine("worker1").PowerOff()
		time.Sleep(time.Hour) // until Kubernetes has noticed
		f.After("wait-healthy", func() { f.SetPodsReady("flannel", "worker1", "False") })

		rig.RequireFailedCheck(t, f.Run(ncn.OpReboot, "worker1"), "daemonsets")
	})
}

// The only worker's pods cannot move, so its DaemonSets are checked after the uncordon.
func TestOnlyWorkerMustGetItsDaemonSetsBack(t *testing.T) {
	layout := fakes.Layout{Kubeadm: true, Masters: 1, Workers: 1}
	rig.Run(t, layout, func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		f.After("wait-healthy", func() { f.SetPodsReady("flannel", "worker1", "False") })

		rig.RequireFailedCheck(t, f.Run(ncn.OpReboot, "worker1"), "daemonsets")

		require.False(t, f.IsCordoned("worker1"), "no other node can run the pods")
	})
}

func TestUnreadableDatabaseIsNotHealthy(t *testing.T) {
	layout := fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2}
	rig.Run(t, layout, func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		f.OnCall(func(call fakes.Call) error {
			if call.By.Step == "check-postgres" && call.Host != "worker2" { // the Node stays readable
				return lifecycle.Denied
			}
			return nil
		}, nil)
		boot := f.Machine("worker2").BootID()

		rig.RequireFailedCheck(t, f.Run(ncn.OpReboot, "worker2"), "postgres")

		require.Equal(t, boot, f.Machine("worker2").BootID())
	})
}

// When a rebuild runs as separate operations, the last one still checks the pods that the node had
// before the drain.
func TestOperationsOfARebuildRememberTheWorkOfTheNode(t *testing.T) {
	for check, pods := range map[string]string{"daemonsets": "weave-net", "workloads": "shop"} {
		rig.Subtest(t, check, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			const node = "ncn-w002"
			f.Kubernetes().AddWorkload(
				memkube.Workload{Kind: "Deployment", Namespace: "a", Name: "shop", Replicas: 1, On: []string{node}},
			)
			flow := f.RebuildOperations(node)
			f.RunAll(node, flow[:slices.Index(flow, ncn.OpPostRebuildKube)]...)
			f.After("wait-healthy", func() { f.SetPodsReady(pods, "", "False") })

			rig.RequireFailedCheck(t, f.Run(ncn.OpPostRebuildKube, node), check)
		})
	}
}

func TestMasterWithoutItsControllerManagerIsNotHealthy(t *testing.T) {
	for _, hasEtcd := range []bool{false, true} {
		rig.Subtest(t, fmt.Sprint("Site.Etcd: ", hasEtcd), rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			if !hasEtcd {
				f.Site.Etcd = nil
			}
			require.NoError(t, ncn.CheckHealthy(t.Context(), f.Site.Host("master1")))

			f.SetPodsReady("kube-controller-manager", "master1", "False")
			require.ErrorIs(t, ncn.CheckHealthy(t.Context(), f.Site.Host("master1")), lifecycle.Precondition)
			require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), f.Site.Host("master2")), lifecycle.Precondition)

			f.RunAll("master1", ncn.OpReboot)
		})
	}
}

func TestRebuildVerifiesAsMuchAsAReboot(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		checksOf := func(op ncn.Op) []string {
			plans, err := rig.PlanSpec(t.Context(), f.Site, f.NewSpec(op, "worker2"))
			require.NoError(t, err)
			return slices.DeleteFunc(rig.PlanStepIDs(plans[0]), func(id string) bool {
				return !strings.HasPrefix(id, "check-") && !strings.HasPrefix(id, "settle-")
			})
		}

		require.Equal(t, checksOf(ncn.OpReboot), checksOf(ncn.OpRebuild))
		require.Subset(t, checksOf(ncn.OpRebuild), []string{"check-daemonsets", "settle-workloads"})
	})
}

func TestResumedRunRepeatsItsLastChecks(t *testing.T) {
	for node, step := range map[string]string{"ncn-w002": "settle-validate", "ncn-s002": "check-healthy"} {
		rig.Subtest(t, node, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			id, err := f.Jobs().Submit(t.Context(), f.NewSpec(ncn.OpReboot, node))
			require.NoError(t, err)
			ctx, kill := context.WithCancel(t.Context())
			f.After(step, kill)
			require.ErrorIs(t, f.Jobs().Execute(ctx, id), lifecycle.Canceled)
			f.FailGossTest(node, "clock-skew")

			rig.RequireFailedCheck(t, f.Jobs().Execute(t.Context(), id), "validate")
		})
	}
}

// A new job inherits a check that failed after the uncordon, until the check passes or is waived.
func TestNewJobInheritsACheckThatFailedAfterTheUncordon(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpUpgrade, ncn.OpMaintain, ncn.OpUncordon, ncn.OpPostRebuildKube} {
		rig.Subtest(t, string(op), rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			f.Kubernetes().AddWorkload(memkube.Workload{
				Kind: "Deployment", Namespace: "a", Name: "shop", Replicas: 1, On: []string{"worker1"},
			})
			f.After("uncordon", func() { f.SetPodsReady("shop", "", "False") })
			rig.RequireFailedCheck(t, f.Run(ncn.OpUpgrade, "worker1"), "workloads")

			rig.RequireFailedCheck(t, f.Run(op, "worker1", "worker2"), "workloads")

			f.Spec.Waive = ncn.Waivers{"workloads": "its owner knows"}
			f.RunAll("worker1", op)

			f.Spec.Waive = nil
			f.RunAll("worker1", ncn.OpReboot)
		})
	}
}

func TestUncordonRepeatsTheCheckThatCordonedTheNode(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		f.Site.Checks = []ncn.Check{{
			Name: "osds", Before: ncn.NextNode, Ops: []ncn.Op{ncn.OpReboot},
			Run: func(context.Context, ncn.Task) error { return ncn.Unfit(errors.New("an OSD crashes")) },
		}}

		for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpUncordon, ncn.OpUncordon} {
			rig.RequireFailedCheck(t, f.Run(op, "worker1"), "osds")
			require.True(t, f.IsCordoned("worker1"))
		}
	})
}

func TestGatesSkipAndRefuseAsADryRunDoes(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		host := f.Site.Host("worker1")
		require.ErrorIs(t, ncn.CheckPrerequisites(t.Context(), host, ncn.Waive("typo", "why")), lifecycle.Invalid)

		// A script cannot run on a node that is off, so the check is skipped.
		f.Site.Checks = []ncn.Check{{Name: "quiet", Before: ncn.Disruption, Script: "true"}}
		f.Machine(host.Name).PowerOff()
		time.Sleep(time.Hour) // until Kubernetes has noticed
		require.NoError(t, ncn.CheckSafeToDisrupt(t.Context(), host))
	})
}

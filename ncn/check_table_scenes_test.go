package ncn_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// The workers' suite wants three ready pods of each etcd (csm-testing 1.6, etcd_health_check.sh).
// With three workers, it can pass only after the uncordon, where HPE runs it.
func TestHealthyWorkerIsRebuiltWithEtcdPodsOnDistinctNodes(t *testing.T) {
	for _, workers := range []int{3, 4} {
		layout := fakes.Layout{Masters: 3, Workers: workers, Storage: 3}
		playTable(t, fmt.Sprint(workers, " workers"), layout, func(_ *testing.T, w *tableWorld) {
			w.addEtcdOnDistinctNodes()
			w.runAll("ncn-w002", ncn.OpRebuild)
		})
	}
}

// A client without multipathd loses its root file system when the worker reboots (docs-csm,
// known_issues/enable_iscsid_multipathd.md).
func TestWorkerStaysUpWhileAClientCannotFailOver(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpRebuild, ncn.OpReboot} {
		for _, isLate := range []bool{false, true} {
			playTable(
				t,
				fmt.Sprint(op, ", after the drain: ", isLate),
				smallestCSM(),
				func(t *testing.T, w *tableWorld) {
					w.EnableISCSIProjection("ncn-w001", "ncn-w002", "ncn-w003")
					if w.after("drain", w.stopMultipath); !isLate {
						w.stopMultipath()
					}
					boot := w.Machine("ncn-w002").BootID()
					require.ErrorContains(t, w.run(op, "ncn-w002"), "multipathd")
					require.Equal(t, boot, w.Machine("ncn-w002").BootID())
				},
			)
		}
	}
}

func TestTestThatFailsBeforehandErasesNoNode(t *testing.T) {
	playTable(t, "upgrade", smallestCSM(), func(t *testing.T, w *tableWorld) {
		w.FailGossTest("ncn-w001", "bgp-neighbor")
		require.ErrorContains(t, w.run(ncn.OpUpgrade, "ncn-w001", "ncn-w002"), "bgp-neighbor")
		require.False(t, slices.ContainsFunc(w.Calls(), func(c fakes.Call) bool { return c.By.Target == "ncn-w001" }))
		require.Equal(t, 1, w.Machine("ncn-w001").Generation())
	})
}

func TestNodeThatFailsItsTestsCanBeRepaired(t *testing.T) {
	const node = "ncn-w002"
	for name, takeOut := range map[string]func(*tableWorld){
		"not ready": func(w *tableWorld) { w.Kubernetes().StopKubelet(node) },
		"cordoned":  func(w *tableWorld) { w.Kubernetes().Cordon(node, "alice") },
		"waived":    func(w *tableWorld) { w.spec.Waive = ncn.Waivers{"validate-before": "the repair"} },
	} {
		playTable(t, name, smallestCSM(), func(_ *testing.T, w *tableWorld) {
			w.FailGossTest(node, "mounts-worker")
			takeOut(w)
			time.Sleep(10 * time.Minute)
			w.after("boot", func() { w.HealGossTest(node, "mounts-worker", 0) })
			w.runAll(node, ncn.OpRebuild)
		})
	}
}

func TestLateFailureOfItsOwnTestCordonsTheNodeAgain(t *testing.T) {
	const node = "ncn-w002"
	for _, op := range []ncn.Op{ncn.OpRebuild, ncn.OpReboot, ncn.OpUncordon} {
		for title, isOwn := range map[string]bool{"mounts-worker": true, "service-etcd-health": false} {
			playTable(t, string(op)+"/"+title, smallestCSM(), func(t *testing.T, w *tableWorld) {
				w.prepareFor(op, node)
				w.after("uncordon", func() { w.FailGossTest(node, title) })
				id, err := w.jobs().Submit(t.Context(), w.newSpec(op, node))
				require.NoError(t, err)
				requireFailedCheck(t, w.jobs().Drive(t.Context(), id), "validate")
				require.Equal(t, isOwn, w.isCordoned(node))

				boot := w.Machine(node).BootID()
				require.NoError(t, w.jobs().Continue(t.Context(), id))
				requireFailedCheck(t, w.jobs().Drive(t.Context(), id), "validate")
				w.HealGossTest(node, title, 0)
				require.NoError(t, w.jobs().Continue(t.Context(), id))
				require.NoError(t, w.jobs().Drive(t.Context(), id))
				require.False(t, w.isCordoned(node))
				require.Equal(t, boot, w.Machine(node).BootID())
			})
		}
	}
}

func TestUnfitNodeIsCordonedHoweverTheRunEnds(t *testing.T) {
	for _, end := range []string{"cancel", "new driver"} {
		playTable(t, end, plainLayout(), func(t *testing.T, w *tableWorld) {
			w.site.Checks = []ncn.Check{
				{Name: "osds", Before: ncn.NextNode, Run: func(_ context.Context, task ncn.Task) error {
					if end == "cancel" {
						_ = w.jobs().Cancel(t.Context(), task.Job, "enough")
					}
					return ncn.Unfit(errors.New("an OSD crashes"))
				}},
			}
			id, err := w.jobs().Submit(t.Context(), w.newSpec(ncn.OpReboot, "worker1"))
			require.NoError(t, err)
			if end == "new driver" {
				ctx, kill := context.WithCancel(t.Context())
				w.after("settle-osds", kill)
				require.Error(t, w.jobs().Drive(ctx, id))
			}
			require.Error(t, w.jobs().Drive(t.Context(), id))
			require.True(t, w.isCordoned("worker1"))
		})
	}
}

func TestNodeThatDiesDuringItsChecksIsNotReturned(t *testing.T) {
	for name, harm := range map[string]func(*tableWorld){
		"kubelet dies first": func(w *tableWorld) { w.Kubernetes().StopKubelet("worker2"); time.Sleep(9 * time.Minute) },
		"kubelet dies last":  func(w *tableWorld) { time.Sleep(9 * time.Minute); w.Kubernetes().StopKubelet("worker2") },
		"node restarts":      func(w *tableWorld) { w.Machine("worker2").Reboot(); time.Sleep(9 * time.Minute) },
	} {
		for _, moment := range []ncn.Moment{ncn.Return, ncn.NextNode} {
			for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpRebuild} {
				playTable(
					t,
					fmt.Sprintf("%s/%s/%s", name, moment, op),
					plainLayout(),
					func(t *testing.T, w *tableWorld) {
						w.site.Checks = []ncn.Check{
							{Name: "soak", Before: moment, Run: func(context.Context, ncn.Task) error {
								harm(w)
								return nil
							}},
						}
						requireFailedCheck(t, w.run(op, "worker2"), "healthy")
						require.True(t, w.isCordoned("worker2"))
					},
				)
			}
		}
	}
}

func TestImageThatBreaksADaemonSetStopsAtTheFirstNode(t *testing.T) {
	playTable(t, "upgrade", plainLayout(), func(t *testing.T, w *tableWorld) {
		w.after("wait-healthy", func() { w.setPodsReady("flannel", "worker1", "False") })
		for range 2 { // the second plan finds the pod broken
			requireFailedCheck(t, w.run(ncn.OpUpgrade, "worker1", "worker2", "worker3"), "daemonsets")
		}
		require.Equal(t, 1, w.Machine("worker2").Generation())
	})
	playTable(t, "dead node", plainLayout(), func(t *testing.T, w *tableWorld) {
		w.Machine("worker1").PowerOff()
		time.Sleep(time.Hour)
		w.after("wait-healthy", func() { w.setPodsReady("flannel", "worker1", "False") })
		requireFailedCheck(t, w.run(ncn.OpReboot, "worker1"), "daemonsets")
	})
}

func TestVerbsOfARebuildRememberTheWorkOfTheNode(t *testing.T) {
	for check, pods := range map[string]string{"daemonsets": "weave-net", "workloads": "shop"} {
		playTable(t, check, smallestCSM(), func(t *testing.T, w *tableWorld) {
			const node = "ncn-w002"
			w.Kubernetes().AddWorkload(
				memkube.Workload{Kind: "Deployment", Namespace: "a", Name: "shop", Replicas: 1, On: []string{node}},
			)
			flow := w.flowOf(node)
			w.runAll(node, flow[:slices.Index(flow, ncn.OpPostRebuildKube)]...)
			w.after("wait-healthy", func() { w.setPodsReady(pods, "", "False") })
			requireFailedCheck(t, w.run(ncn.OpPostRebuildKube, node), check)
		})
	}
}

func TestPodThatWasBrokenBeforeStopsNothing(t *testing.T) {
	playTable(t, "with waves", plainLayout(), func(t *testing.T, w *tableWorld) {
		w.addStaticPod("haproxy", "worker1")
		w.setPodsReady("haproxy", "worker1", "False")
		w.setPodsReady("flannel", "worker1", "False")
		w.spec.Policy.Canary = 1
		require.NoError(t, w.run(ncn.OpMaintain, "worker1", "worker2"))
	})
}

func TestMasterWithoutItsControllerManagerIsNotBack(t *testing.T) {
	for _, hasEtcd := range []bool{false, true} {
		playTable(t, fmt.Sprint("Site.Etcd: ", hasEtcd), plainLayout(), func(t *testing.T, w *tableWorld) {
			if !hasEtcd {
				w.site.Etcd = nil
			}
			require.NoError(t, ncn.IsBack(t.Context(), w.site.Host("master1")))
			w.setPodsReady("kube-controller-manager", "master1", "False")
			require.ErrorIs(t, ncn.IsBack(t.Context(), w.site.Host("master1")), lifecycle.Precondition)
			require.ErrorIs(t, ncn.MayGoDown(t.Context(), w.site.Host("master2")), lifecycle.Precondition)
			w.runAll("master1", ncn.OpReboot)
		})
	}
}

func TestRebuildProvesAsMuchAsAReboot(t *testing.T) {
	playTable(t, "worker", plainLayout(), func(t *testing.T, w *tableWorld) {
		checksOf := func(op ncn.Op) []string {
			plans, err := w.site.Plan(t.Context(), w.newSpec(op, "worker2"))
			require.NoError(t, err)
			return slices.DeleteFunc(planStepIDs(plans[0]), func(id string) bool {
				return !strings.HasPrefix(id, "check-") && !strings.HasPrefix(id, "settle-")
			})
		}
		require.Equal(t, checksOf(ncn.OpReboot), checksOf(ncn.OpRebuild))
		require.Subset(t, checksOf(ncn.OpRebuild), []string{"check-daemonsets", "settle-workloads"})
	})
}

func TestOnlyARollbackGoesBackToAnOlderRelease(t *testing.T) {
	playTable(t, "worker", smallestCSM(), func(t *testing.T, w *tableWorld) {
		const id = "aaaaaaaa-0000-4000-8000-000000000017"
		w.AddBootImage("boot-images/"+id, "secure-kubernetes-7.2.18-x86_64.squashfs")
		host, prepared := w.site.Host("ncn-w002"), ncn.Waive("release-upgrade", "prepared by hand")
		require.NoError(t, ncn.Rebuild(t.Context(), host, ncn.Worker, ncn.Image("boot-images", id), prepared))
		requireFailedCheck(t, w.run(ncn.OpUpgrade, host.Name), "image-release")
		w.runAll(host.Name, ncn.OpRollback)

		w.Machine(host.Name).PowerOff() // its peers tell the release
		err := ncn.SetBootParameters(t.Context(), host, ncn.Image("ncn-images/k8s", "0.1.110"))
		requireFailedCheck(t, err, "image-release")
	})
}

func TestHealthyWavePasses(t *testing.T) {
	for _, c := range []struct {
		wave  int
		check time.Duration
	}{{1, 25 * time.Second}, {1, 35 * time.Second}, {50, 8 * time.Second}, {1, 90 * time.Minute}} {
		layout := fakes.Layout{Kubeadm: true, Masters: 1, Workers: c.wave + 1}
		playTable(t, fmt.Sprintf("%d nodes, check of %v", c.wave, c.check), layout, func(t *testing.T, w *tableWorld) {
			slow := func(ctx context.Context, _ ncn.Task) error { return clock.Sleep(ctx, c.check) }
			w.site.Checks = []ncn.Check{
				{Name: "diagnostics", Timeout: 2 * c.check, Run: slow},
				{Name: "early", Before: ncn.Planning, Timeout: 2 * c.check, Run: slow},
			}
			w.spec.Policy = rollout.Policy{MaxConcurrent: 5}
			w.spec.Policy.Waves.First.Count = c.wave
			var hosts []string
			for i := range layout.Workers {
				hosts = append(hosts, fmt.Sprint("worker", i+1))
			}
			require.NoError(t, w.run(ncn.OpReboot, hosts...))
		})
	}
}

func TestChecksBetweenWaves(t *testing.T) {
	run := func(w *tableWorld, ask func(context.Context, ncn.Task) error) error {
		w.site.Checks = []ncn.Check{{Name: "diagnostics", Run: func(ctx context.Context, task ncn.Task) error {
			if task.InRun {
				return nil
			}
			return ask(ctx, task)
		}}}
		w.spec.Policy.Canary = 2
		return w.run(ncn.OpMaintain, "worker1", "worker2", "worker3")
	}
	playTable(t, "only the node whose check hung is asked again", plainLayout(), func(t *testing.T, w *tableWorld) {
		asked := map[string]*atomic.Int32{"worker1": {}, "worker2": {}}
		require.NoError(t, run(w, func(ctx context.Context, task ncn.Task) error {
			if asked[task.Node.Name].Add(1) < 3 && task.Node.Name == "worker2" {
				<-ctx.Done()
			}
			return ctx.Err()
		}))
		require.EqualValues(t, 1, asked["worker1"].Load())
		require.EqualValues(t, 3, asked["worker2"].Load())
	})
	playTable(t, "a cancel ends a slow check", plainLayout(), func(t *testing.T, w *tableWorld) {
		var timedOut atomic.Bool
		err := run(w, func(ctx context.Context, task ncn.Task) error {
			_ = w.jobs().Cancel(ctx, task.Job, "enough")
			<-ctx.Done()
			timedOut.Store(errors.Is(ctx.Err(), context.DeadlineExceeded))
			return ctx.Err()
		})
		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(err))
		require.False(t, timedOut.Load())
	})
	playTable(t, "a DaemonSet breaks during the wave", plainLayout(), func(t *testing.T, w *tableWorld) {
		w.after("settle-healthy", func() { w.setPodsReady("flannel", "worker1", "False") })
		require.ErrorContains(t, run(w, func(context.Context, ncn.Task) error { return nil }), "flannel")
	})
}

func TestResumedRunRepeatsItsLastChecks(t *testing.T) {
	for node, step := range map[string]string{"ncn-w002": "settle-validate", "ncn-s002": "check-healthy"} {
		playTable(t, node, smallestCSM(), func(t *testing.T, w *tableWorld) {
			id, err := w.jobs().Submit(t.Context(), w.newSpec(ncn.OpReboot, node))
			require.NoError(t, err)
			ctx, kill := context.WithCancel(t.Context())
			w.after(step, kill)
			require.Error(t, w.jobs().Drive(ctx, id))
			w.FailGossTest(node, "clock-skew")
			requireFailedCheck(t, w.jobs().Drive(t.Context(), id), "validate")
		})
	}
}

func TestNewJobAnswersForACheckThatFailedAfterTheUncordon(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpUpgrade, ncn.OpMaintain, ncn.OpUncordon, ncn.OpPostRebuildKube} {
		playTable(t, string(op), plainLayout(), func(t *testing.T, w *tableWorld) {
			w.Kubernetes().AddWorkload(
				memkube.Workload{
					Kind:      "Deployment",
					Namespace: "a",
					Name:      "shop",
					Replicas:  1,
					On:        []string{"worker1"},
				},
			)
			w.after("uncordon", func() { w.setPodsReady("shop", "", "False") })
			requireFailedCheck(t, w.run(ncn.OpUpgrade, "worker1"), "workloads")
			requireFailedCheck(t, w.run(op, "worker1", "worker2"), "workloads")
			w.spec.Waive = ncn.Waivers{"workloads": "its owner knows"}
			w.runAll("worker1", op)
			w.spec.Waive = nil
			w.runAll("worker1", ncn.OpReboot)
		})
	}
}

func TestUncordonAsksTheCheckThatHasCordonedTheNodeAgain(t *testing.T) {
	playTable(t, "of reboots", plainLayout(), func(t *testing.T, w *tableWorld) {
		w.site.Checks = []ncn.Check{{
			Name: "osds", Before: ncn.NextNode, Ops: []ncn.Op{ncn.OpReboot},
			Run: func(context.Context, ncn.Task) error { return ncn.Unfit(errors.New("an OSD crashes")) },
		}}
		for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpUncordon, ncn.OpUncordon} {
			requireFailedCheck(t, w.run(op, "worker1"), "osds")
			require.True(t, w.isCordoned("worker1"))
		}
	})
}

// The test of the routes asks SLS through the gateway (csm-testing, check_static_routes.sh).
func TestFaultOfTheGatewayCordonsNoNode(t *testing.T) {
	playTable(t, "worker", smallestCSM(), func(t *testing.T, w *tableWorld) {
		w.after("uncordon", func() {
			w.FailGossTest("ncn-w002", "k8s-istio-pods-running")
			w.FailGossTest("ncn-w002", "static-routes")
		})
		requireFailedCheck(t, w.run(ncn.OpReboot, "ncn-w002"), "validate")
		require.False(t, w.isCordoned("ncn-w002"))
	})
}

// prerequisites.sh installs the tests of the next release, in which Spire has moved.
func TestTestsOfTheNextReleaseCountOnlyOnItsImage(t *testing.T) {
	layout := smallestCSM()
	layout.Release = fakes.CSM14
	playTable(t, "worker", layout, func(t *testing.T, w *tableWorld) {
		addLaterImages(w.Cluster)
		putFile(t, w.Cluster, "ncn-m001", "/etc/cray/upgrade/csm/csm-1.5.2/prereqs.done", "")
		w.FailGossTest("ncn-w002", "spire-healthcheck")
		requireFailedCheck(t, w.run(ncn.OpUpgrade, "ncn-w002"), "validate-before")
		w.spec.Image = &ncn.ImageRef{Path: "boot-images", Version: imageOfCSM15}
		requireFailedCheck(t, w.run(ncn.OpUpgrade, "ncn-w002"), "validate")
	})
}

func TestGatesSkipAndRefuseAsADryRunDoes(t *testing.T) {
	playTable(t, "worker", plainLayout(), func(t *testing.T, w *tableWorld) {
		host := w.site.Host("worker1")
		require.ErrorIs(t, ncn.CheckPrerequisites(t.Context(), host, ncn.Waive("typo", "why")), lifecycle.Invalid)
		w.site.Checks = []ncn.Check{{Name: "quiet", Before: ncn.Outage, Script: "true"}}
		w.Machine(host.Name).PowerOff()
		time.Sleep(time.Hour)
		require.NoError(t, ncn.MayGoDown(t.Context(), host))
	})
}

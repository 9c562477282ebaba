package ncn_test

import (
	"context"
	"errors"
	"io"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/internal/database"
	"github.com/ncnkit/lifecycle/power"
)

const (
	aWorker  = "ncn-w002"
	aMaster  = "ncn-m002"
	aStorage = "ncn-s002"
)

// drainByHand drains a node without a run, as an administrator would.
func drainByHand(t *testing.T, w *fakes.Cluster, h ncn.Host) ncn.Host {
	t.Helper()
	require.NoError(t, kube.Drain(t.Context(), w.Kube(), h.Name, kube.WithPolicy(kube.Policy{EmptyDir: true})))
	return h
}

func armByHand(t *testing.T, w *fakes.Cluster, node string) {
	t.Helper()
	w.AllowArmed(node)
	require.NoError(t, bss.ArmDiskWipe(t.Context(), w.BSS(), w.Machine(node).XName()))
}

// stopVerbAfter returns a run that is open after the step.
func stopVerbAfter(t *testing.T, step string, verb verb, h ncn.Host, opts ...ncn.Option) (run string) {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	err := verb(ctx, h.WithObserver(func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Step == step {
			run = e.Run
			stop()
		}
	}), opts...)
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err), "%v", err)
	return run
}

// forEachNode runs a test for each of the nodes, in a cluster with three nodes of each role.
func forEachNode(t *testing.T, test func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string), nodes ...string) {
	for _, node := range nodes {
		t.Run(node, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 3, Storage: 3})
				test(t, w, w.Site(), node)
			})
		})
	}
}

func roleByName(node string) lifecycle.Role {
	return map[byte]lifecycle.Role{'w': ncn.Worker, 'm': ncn.Master, 's': ncn.Storage}[node[4]]
}

func neighbourOf(node string) string { return strings.Replace(node, "2", "3", 1) }

func isCordoned(w *fakes.Cluster, node string) bool {
	n, _ := w.Kubernetes().Node(node)
	return n.Unschedulable
}

// measureMinimum returns the lowest value of measure while f runs, and for ten minutes after it.
func measureMinimum(w *fakes.Cluster, measure func() int, f func()) int {
	done := make(chan struct{})
	go func() { defer close(done); f(); time.Sleep(10 * time.Minute) }()
	for low := measure(); ; low = min(low, measure()) {
		select {
		case <-done:
			return low
		case <-time.After(2 * time.Second):
			w.RunDueTimers()
		}
	}
}

// verb is the type of functions such as ncn.Reboot.
type verb = func(context.Context, ncn.Host, ...ncn.Option) error

func runRebootJob(ctx context.Context, site *ncn.Site, width int, hosts ...string) error {
	return newJobService(site).Run(ctx, ncn.Spec{
		Op: ncn.OpReboot, Hosts: hosts, Policy: rollout.Policy{MaxConcurrent: width},
	})
}

func TestRebootJobDrainsBeforeItCutsPower(t *testing.T) {
	forEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, _ string) {
		w.OnCall(func(c fakes.Call) error {
			for _, p := range w.Kubernetes().Pods() {
				if c.Op == fakes.PowerSet && p.Node == c.Host {
					assert.Equal(t, "DaemonSet", p.ControlledBy().Kind, p.Name)
				}
			}
			return nil
		}, nil)
		require.NoError(t, runRebootJob(t.Context(), s, 2, "ncn-w001", "ncn-w002", "ncn-w003"))
		require.Equal(t, 3, countCalls(w, fakes.PowerSet, string(power.ActionSoftOff)))
		require.Zero(t, countCalls(w, fakes.PowerSet, "off"))
		out, err := s.UnavailableNodes(t.Context())
		require.NoError(t, err)
		require.Empty(t, out)
	}, aWorker)
}

func TestRebootMovesPostgresLeadersFirst(t *testing.T) {
	forEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
		leaders := func() []string {
			names, err := database.PostgresLeadersOn(t.Context(), w.Kube(), node)
			assert.NoError(t, err)
			return names
		}
		require.NotEmpty(t, leaders())
		w.OnCall(func(c fakes.Call) error {
			if c.Op == fakes.KubeEvict {
				assert.Empty(t, leaders())
			}
			return nil
		}, nil)
		require.NoError(t, ncn.Reboot(t.Context(), s.Host(node)))
	}, "ncn-w001")
}

func TestRebootJobRespectsDisruptionBudgets(t *testing.T) {
	forEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, _ string) {
		running := func() (n int) {
			for _, p := range w.Kubernetes().Pods() {
				if strings.HasPrefix(p.Name, "cray-bos-etcd") && p.Node != "" && w.Machine(p.Node).IsUp() {
					n++
				}
			}
			return n
		}
		require.GreaterOrEqual(t, measureMinimum(w, running, func() {
			assert.NoError(t, runRebootJob(t.Context(), s, 2, "ncn-w001", "ncn-w002", "ncn-w003"))
		}), 2)
	}, aWorker)
}

func TestRebootJobOfAllMasters(t *testing.T) {
	forEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, first string) {
		boot := w.Machine(first).BootID()
		require.NoError(t, runRebootJob(t.Context(), s, 1, "ncn-m003", "ncn-m002", first))
		require.NotEqual(t, boot, w.Machine(first).BootID())
		require.Equal(t, first, firstMaster(t, w))
	}, "ncn-m001")
}

func TestRebootsFromTwoMachines(t *testing.T) {
	for _, delay := range []time.Duration{0, 2 * time.Second} {
		forEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
			other := w.Site()
			other.Journal = journal.NewMemory()
			var first, second error
			require.Zero(t, measureMinimum(w, func() int {
				masters, ceph := w.FailureTolerance()
				return min(masters, ceph)
			}, func() {
				var both sync.WaitGroup
				both.Go(func() { first = ncn.Reboot(t.Context(), s.Host(node)) })
				time.Sleep(delay)
				second = ncn.Reboot(t.Context(), other.Host(neighbourOf(node)))
				both.Wait()
			}))
			require.NoError(t, errors.Join(first, second))
			require.NoError(t, ncn.MayGoDown(t.Context(), other.Host(node)), "the record has room again")
		}, aMaster, aStorage)
	}
}

// The cluster changes while a run is interrupted behind its gate.
func TestGateIsRecheckedAfterResume(t *testing.T) {
	for _, verb := range []verb{ncn.Reboot, ncn.Rebuild} {
		forEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
			boot := w.Machine(node).BootID()
			step := "safe-to-stop"
			if node == aStorage {
				step = "check-validate-before"
			}
			run := stopVerbAfter(t, step, verb, s.Host(node), roleByName(node))
			turnOff(t, w, neighbourOf(node))
			if node == aWorker {
				turnOff(t, w, "ncn-w001")
			}
			state := lifecycle.StateOf(s.Resume(t.Context(), run))
			require.Contains(t, []lifecycle.State{lifecycle.StateFailed, lifecycle.StateRefused}, state)
			require.Equal(t, boot, w.Machine(node).BootID())
			requireNoCall(t, w, "ncn.wipe-start")
			require.False(t, isCordoned(w, node))
		}, aWorker, aMaster, aStorage)
	}
}

func TestWipeRefusesAWorkerInService(t *testing.T) {
	forEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
		require.ErrorIs(t, ncn.Wipe(t.Context(), s.Host(node), ncn.Worker), lifecycle.Precondition)
		require.Empty(t, w.Calls())
	}, aWorker)
}

func TestWipeRefusesTheLastWorkerWithItsPods(t *testing.T) {
	forEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, last string) {
		s.Limits.MaxUnavailable = 3
		for _, node := range []string{"ncn-w001", "ncn-w003"} {
			require.NoError(t, ncn.Wipe(t.Context(), drainByHand(t, w, s.Host(node)), ncn.Worker))
		}
		require.ErrorIs(t, ncn.Wipe(t.Context(), s.Host(last), ncn.Worker), lifecycle.Precondition)
		require.False(t, isArmed(t, w, last))
		require.ErrorIs(t, ncn.Uncordon(t.Context(), s.Host("ncn-w001")), lifecycle.Precondition, "wiped")
	}, aWorker)
}

func TestAWipedMasterIsNotPromoted(t *testing.T) {
	forEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
		for _, verb := range []verb{ncn.Backup, ncn.PrepareEtcd, ncn.Wipe} {
			require.NoError(t, verb(t.Context(), s.Host(node), ncn.Master))
		}
		require.NoError(t, ncn.Release(t.Context(), s.Host(node), ncn.Force("it is written off")))
		require.NoError(t, ncn.PreRebuild(t.Context(), s.Host("ncn-m001")))
		require.Equal(t, "ncn-m003", firstMaster(t, w))
	}, aMaster)
}

func TestANodesOwnFaultDoesNotForbidItsRebuild(t *testing.T) {
	forEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
		if node == aStorage {
			w.Machine(node).SetServiceEnabled("ceph.target", false)
		} else {
			w.Kubernetes().StopKubelet(node)
			w.Machine(node).SetServiceEnabled("etcd.service", false)
		}
		time.Sleep(time.Hour)
		require.ErrorIs(t, ncn.IsBack(t.Context(), s.Host(node)), lifecycle.Precondition)
		require.NoError(t, ncn.Rebuild(t.Context(), s.Host(node), roleByName(node)))
		require.NoError(t, ncn.IsBack(t.Context(), s.Host(node)))
		masters, ceph := w.FailureTolerance()
		require.Equal(t, []int{1, 1, 2}, []int{masters, ceph, w.Machine(node).Generation()})
	}, "ncn-w001", aWorker, aMaster, aStorage)
}

func TestRebuildWaitsForVolumes(t *testing.T) {
	for _, after := range []time.Duration{3 * time.Minute, time.Hour} {
		forEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
			require.NoError(t, w.Kubernetes().SetObject(kube.Object{Meta: kube.Meta{Name: "csi-1"}, JSON: []byte(`{
				"apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment", "metadata": {"name": "csi-1"}, "status": {"attached": true},
				"spec": {"attacher": "rbd.csi.ceph.com", "nodeName": "ncn-w002", "source": {"persistentVolumeName": "pv-1"}}}`)}))
			detached := time.Now().Add(after)
			defer time.AfterFunc(after, func() {
				w.Kubernetes().RemoveObjects(kube.ObjectQuery{
					Group: "storage.k8s.io", Version: "v1", Resource: "volumeattachments",
				})
			}).Stop()
			if err := ncn.Rebuild(t.Context(), s.Host(node), ncn.Worker); after == time.Hour {
				require.ErrorIs(t, err, lifecycle.Timeout)
			} else {
				require.NoError(t, err)
			}
			require.False(t, isCordoned(w, node))
			for _, c := range w.Calls() {
				if c.Name == "ncn.wipe-start" || c.Op == fakes.PowerSet {
					require.False(t, c.Time.Before(detached), "%s %s", c.Op, c.Name)
				}
			}
		}, aWorker)
	}
}

func TestUnhealthyNodeStaysCordoned(t *testing.T) {
	for op, verb := range map[ncn.Op]verb{
		ncn.OpReboot: ncn.Reboot, ncn.OpMaintain: ncn.Maintain, ncn.OpRebuild: ncn.Rebuild,
	} {
		forEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
			fault := errors.New("a GPU is missing")
			s.Checks = []ncn.Check{{Name: "health", Script: "nvidia-smi"}}
			require.ErrorIs(t, ncn.Reboot(t.Context(), s.Host(node)), lifecycle.Invalid, "not installed")
			w.HandleCommand("check.health",
				func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error { return fault })
			require.ErrorIs(t, verb(t.Context(), s.Host(node), roleByName(node)), lifecycle.Timeout)
			require.True(t, isCordoned(w, node))
			fault = nil
			again := ncn.Spec{
				Op: op, Hosts: []string{node}, Role: roleByName(node), Policy: rollout.Policy{MaxConcurrent: 1},
			}
			require.NoError(t, newJobService(s).Run(t.Context(), again))
			require.False(t, isCordoned(w, node))
		}, aWorker, aMaster)
	}
}

// The Node is still Ready, on the same boot.
func TestSilentKubeletIsNotBack(t *testing.T) {
	forEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
		run := stopVerbAfter(t, "safe-to-stop", ncn.Maintain, s.Host(node))
		w.Kubernetes().StopKubelet(node)
		require.ErrorIs(t, s.Resume(t.Context(), run), lifecycle.Timeout)
		require.True(t, isCordoned(w, node))
	}, aWorker)
}

func TestPowerOffChecksGate(t *testing.T) {
	forEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
		turnOff(t, w, neighbourOf(node))
		for _, verb := range []verb{ncn.PowerOff, ncn.PowerCycle} {
			require.ErrorIs(t, verb(t.Context(), s.Host(node)), lifecycle.Precondition)
		}
		require.ErrorIs(t, ncn.Reboot(t.Context(), s.Host(node), ncn.Force("why not")), lifecycle.Invalid)
		require.True(t, w.Machine(node).IsUp())

		s.Kube, s.Etcd = nil, nil
		require.NoError(t, ncn.PowerOn(t.Context(), s.Host(neighbourOf(node))))
		time.Sleep(time.Hour)
		require.NoError(t, ncn.PowerOff(t.Context(), s.Host(node), ncn.Force("smoke")))
		require.False(t, w.Machine(node).IsUp())
		armByHand(t, w, node)
		require.ErrorIs(t, ncn.PowerOn(t.Context(), s.Host(node)), lifecycle.Precondition)
	}, aWorker, aMaster, aStorage)
}

func TestCanceledRebuildCordonsAnUnhealthyNode(t *testing.T) {
	forEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
		s.Checks = []ncn.Check{{Name: "health", Script: "false"}}
		_, err := cancelVerbAfter(t, w, "restore", ncn.OpRebuild, s.Host(node), ncn.Worker)
		require.ErrorIs(t, err, lifecycle.Canceled)
		require.True(t, isCordoned(w, node))
	}, aWorker)
}

func TestAnotherMachineInheritsAHalfRebuiltMaster(t *testing.T) {
	for _, step := range []string{"arm", "power-off"} {
		forEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
			run := stopVerbAfter(t, step, ncn.Rebuild, s.Host(node), ncn.Master)
			other := w.Site()
			other.Journal = journal.NewMemory()
			require.NoError(t, ncn.Reboot(t.Context(), other.Host(node)))
			writes := len(w.Calls())
			require.ErrorIs(t, s.Resume(t.Context(), run), lifecycle.Conflict)
			require.Len(t, w.Calls(), writes)
			for _, verb := range []verb{ncn.Restore, ncn.PostRebuild, ncn.PostRebuildKube} {
				require.True(t, isCordoned(w, node))
				require.NoError(t, verb(t.Context(), other.Host(node)))
			}
			require.False(t, isCordoned(w, node))
		}, aMaster)
	}
}

func TestTwoNodesWithoutKubeletsCanBeRebooted(t *testing.T) {
	forEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
		w.Kubernetes().StopKubelet(node)
		w.Kubernetes().StopKubelet(neighbourOf(node))
		time.Sleep(time.Hour)
		require.NoError(t, ncn.Reboot(t.Context(), s.Host(node)))
		require.NoError(t, ncn.Reboot(t.Context(), s.Host(neighbourOf(node))))
	}, aWorker, aMaster)
}

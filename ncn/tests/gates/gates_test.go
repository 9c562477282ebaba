package gates_test

import (
	"errors"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/internal/database"
	"github.com/ncnkit/lifecycle/power"
)

func TestRebootJobDrainsBeforeItCutsPower(t *testing.T) {
	rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, _ string) {
		w.OnCall(func(c fakes.Call) error {
			for _, p := range w.Kubernetes().Pods() {
				if c.Op == fakes.PowerSet && p.Node == c.Host {
					assert.Equal(t, "DaemonSet", p.ControlledBy().Kind, p.Name)
				}
			}
			return nil
		}, nil)
		require.NoError(t, rig.RunRebootJob(t.Context(), s, 2, "ncn-w001", "ncn-w002", "ncn-w003"))
		require.Equal(t, 3, rig.CountCalls(w, fakes.PowerSet, string(power.ActionSoftOff)))
		require.Zero(t, rig.CountCalls(w, fakes.PowerSet, "off"))
		out, err := s.UnavailableNodes(t.Context())
		require.NoError(t, err)
		require.Empty(t, out)
	}, rig.Worker)
}

func TestRebootMovesPostgresLeadersFirst(t *testing.T) {
	rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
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
	rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, _ string) {
		running := func() (n int) {
			for _, p := range w.Kubernetes().Pods() {
				if strings.HasPrefix(p.Name, "cray-bos-etcd") && p.Node != "" && w.Machine(p.Node).IsUp() {
					n++
				}
			}
			return n
		}
		require.GreaterOrEqual(t, rig.MeasureMinimum(w, running, func() {
			assert.NoError(t, rig.RunRebootJob(t.Context(), s, 2, "ncn-w001", "ncn-w002", "ncn-w003"))
		}), 2)
	}, rig.Worker)
}

func TestRebootJobOfAllMasters(t *testing.T) {
	rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, first string) {
		boot := w.Machine(first).BootID()
		require.NoError(t, rig.RunRebootJob(t.Context(), s, 1, "ncn-m003", "ncn-m002", first))
		require.NotEqual(t, boot, w.Machine(first).BootID())
		require.Equal(t, first, rig.FirstMaster(t, w))
	}, "ncn-m001")
}

func TestRebootsFromTwoMachines(t *testing.T) {
	for _, delay := range []time.Duration{0, 2 * time.Second} {
		rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
			other := w.Site()
			other.Journal = journal.NewMemory()
			var first, second error
			require.Zero(t, rig.MeasureMinimum(w, func() int {
				masters, ceph := w.FailureTolerance()
				return min(masters, ceph)
			}, func() {
				var both sync.WaitGroup
				both.Go(func() { first = ncn.Reboot(t.Context(), s.Host(node)) })
				time.Sleep(delay)
				second = ncn.Reboot(t.Context(), other.Host(rig.NeighbourOf(node)))
				both.Wait()
			}))
			require.NoError(t, errors.Join(first, second))
			require.NoError(t, ncn.CheckSafeToDisrupt(t.Context(), other.Host(node)), "the record has room again")
		}, rig.Master, rig.StorageNode)
	}
}

// The cluster changes while a run is interrupted behind its gate.
func TestGateIsRecheckedAfterResume(t *testing.T) {
	for _, operation := range []rig.Operation{ncn.Reboot, ncn.Rebuild} {
		rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
			boot := w.Machine(node).BootID()
			step := "safe-to-stop"
			if node == rig.StorageNode {
				step = "check-validate-before"
			}
			run := rig.StopOpAfter(t, step, operation, s.Host(node), rig.RoleByName(node))
			rig.TurnOff(t, w, rig.NeighbourOf(node))
			if node == rig.Worker {
				rig.TurnOff(t, w, "ncn-w001")
			}
			state := lifecycle.StateOf(rig.ResumeRun(t.Context(), s, run))
			require.Contains(t, []lifecycle.State{lifecycle.StateFailed, lifecycle.StateRefused}, state)
			require.Equal(t, boot, w.Machine(node).BootID())
			rig.RequireNoCall(t, w, "ncn.wipe-start")
			require.False(t, rig.IsCordoned(w, node))
		}, rig.Worker, rig.Master, rig.StorageNode)
	}
}

func TestWipeRefusesAWorkerInService(t *testing.T) {
	rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
		require.ErrorIs(t, ncn.Wipe(t.Context(), s.Host(node), ncn.Worker), lifecycle.Precondition)
		require.Empty(t, w.Calls())
	}, rig.Worker)
}

func TestWipeRefusesTheLastWorkerWithItsPods(t *testing.T) {
	rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, last string) {
		s.Limits.MaxUnavailable = 3
		for _, node := range []string{"ncn-w001", "ncn-w003"} {
			require.NoError(t, ncn.Wipe(t.Context(), rig.DrainByHand(t, w, s.Host(node)), ncn.Worker))
		}
		require.ErrorIs(t, ncn.Wipe(t.Context(), s.Host(last), ncn.Worker), lifecycle.Precondition)
		require.False(t, rig.IsArmed(t, w, last))
		require.ErrorIs(t, ncn.Uncordon(t.Context(), s.Host("ncn-w001")), lifecycle.Precondition, "wiped")
	}, rig.Worker)
}

func TestAWipedMasterIsNotPromoted(t *testing.T) {
	rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
		for _, operation := range []rig.Operation{ncn.Backup, ncn.PrepareEtcd, ncn.Wipe} {
			require.NoError(t, operation(t.Context(), s.Host(node), ncn.Master))
		}
		require.NoError(t, ncn.Unlock(t.Context(), s.Host(node), ncn.Force("it is written off")))
		require.NoError(t, ncn.PreRebuild(t.Context(), s.Host("ncn-m001")))
		require.Equal(t, "ncn-m003", rig.FirstMaster(t, w))
	}, rig.Master)
}

func TestANodesOwnFaultDoesNotForbidItsRebuild(t *testing.T) {
	rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
		if node == rig.StorageNode {
			w.Machine(node).SetServiceEnabled("ceph.target", false)
		} else {
			w.Kubernetes().StopKubelet(node)
			w.Machine(node).SetServiceEnabled("etcd.service", false)
		}
		time.Sleep(time.Hour)
		require.ErrorIs(t, ncn.CheckHealthy(t.Context(), s.Host(node)), lifecycle.Precondition)
		require.NoError(t, ncn.Rebuild(t.Context(), s.Host(node), rig.RoleByName(node)))
		require.NoError(t, ncn.CheckHealthy(t.Context(), s.Host(node)))
		masters, ceph := w.FailureTolerance()
		require.Equal(t, []int{1, 1, 2}, []int{masters, ceph, w.Machine(node).Generation()})
	}, "ncn-w001", rig.Worker, rig.Master, rig.StorageNode)
}

func TestRebuildWaitsForVolumes(t *testing.T) {
	for _, after := range []time.Duration{3 * time.Minute, time.Hour} {
		rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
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
			require.False(t, rig.IsCordoned(w, node))
			for _, c := range w.Calls() {
				if c.Name == "ncn.wipe-start" || c.Op == fakes.PowerSet {
					require.False(t, c.Time.Before(detached), "%s %s", c.Op, c.Name)
				}
			}
		}, rig.Worker)
	}
}

func TestUnhealthyNodeStaysCordoned(t *testing.T) {
	for op, operation := range map[ncn.Op]rig.Operation{
		ncn.OpReboot: ncn.Reboot, ncn.OpMaintain: ncn.Maintain, ncn.OpRebuild: ncn.Rebuild,
	} {
		rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
			fault := errors.New("a GPU is missing")
			s.Checks = []ncn.Check{{Name: "health", Script: "nvidia-smi"}}
			require.ErrorIs(t, ncn.Reboot(t.Context(), s.Host(node)), lifecycle.Invalid, "not installed")
			w.HandleCommand("check.health",
				func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error { return fault })
			require.ErrorIs(t, operation(t.Context(), s.Host(node), rig.RoleByName(node)), lifecycle.Timeout)
			require.True(t, rig.IsCordoned(w, node))
			fault = nil
			again := ncn.Spec{
				Op: op, Hosts: []string{node}, Role: rig.RoleByName(node), Policy: rollout.Policy{MaxConcurrent: 1},
			}
			require.NoError(t, rig.NewJobService(s).Run(t.Context(), again))
			require.False(t, rig.IsCordoned(w, node))
		}, rig.Worker, rig.Master)
	}
}

// The Node is still Ready, on the same boot.
func TestSilentKubeletIsNotBack(t *testing.T) {
	rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
		run := rig.StopOpAfter(t, "safe-to-stop", ncn.Maintain, s.Host(node))
		w.Kubernetes().StopKubelet(node)
		require.ErrorIs(t, rig.ResumeRun(t.Context(), s, run), lifecycle.Timeout)
		require.True(t, rig.IsCordoned(w, node))
	}, rig.Worker)
}

func TestPowerOffChecksGate(t *testing.T) {
	rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
		rig.TurnOff(t, w, rig.NeighbourOf(node))
		for _, operation := range []rig.Operation{ncn.PowerOff, ncn.PowerCycle} {
			require.ErrorIs(t, operation(t.Context(), s.Host(node)), lifecycle.Precondition)
		}
		require.ErrorIs(t, ncn.Reboot(t.Context(), s.Host(node), ncn.Force("why not")), lifecycle.Invalid)
		require.True(t, w.Machine(node).IsUp())

		s.Kube, s.Etcd = nil, nil
		require.NoError(t, ncn.PowerOn(t.Context(), s.Host(rig.NeighbourOf(node))))
		time.Sleep(time.Hour)
		require.NoError(t, ncn.PowerOff(t.Context(), s.Host(node), ncn.Force("smoke")))
		require.False(t, w.Machine(node).IsUp())
		rig.ArmByHand(t, w, node)
		require.ErrorIs(t, ncn.PowerOn(t.Context(), s.Host(node)), lifecycle.Precondition)
	}, rig.Worker, rig.Master, rig.StorageNode)
}

func TestCanceledRebuildCordonsAnUnhealthyNode(t *testing.T) {
	rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
		s.Checks = []ncn.Check{{Name: "health", Script: "false"}}
		_, err := rig.CancelOpAfter(t, w, "restore", ncn.OpRebuild, s.Host(node), ncn.Worker)
		require.ErrorIs(t, err, lifecycle.Canceled)
		require.True(t, rig.IsCordoned(w, node))
	}, rig.Worker)
}

func TestAnotherMachineInheritsAHalfRebuiltMaster(t *testing.T) {
	for _, step := range []string{"arm", "power-off"} {
		rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
			run := rig.StopOpAfter(t, step, ncn.Rebuild, s.Host(node), ncn.Master)
			other := w.Site()
			other.Journal = journal.NewMemory()
			require.NoError(t, ncn.Reboot(t.Context(), other.Host(node)))
			writes := len(w.Calls())
			require.ErrorIs(t, rig.ResumeRun(t.Context(), s, run), lifecycle.Conflict)
			require.Len(t, w.Calls(), writes)
			for _, operation := range []rig.Operation{ncn.Restore, ncn.PostRebuild, ncn.PostRebuildKube} {
				require.True(t, rig.IsCordoned(w, node))
				require.NoError(t, operation(t.Context(), other.Host(node)))
			}
			require.False(t, rig.IsCordoned(w, node))
		}, rig.Master)
	}
}

func TestTwoNodesWithoutKubeletsCanBeRebooted(t *testing.T) {
	rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
		w.Kubernetes().StopKubelet(node)
		w.Kubernetes().StopKubelet(rig.NeighbourOf(node))
		time.Sleep(time.Hour)
		require.NoError(t, ncn.Reboot(t.Context(), s.Host(node)))
		require.NoError(t, ncn.Reboot(t.Context(), s.Host(rig.NeighbourOf(node))))
	}, rig.Worker, rig.Master)
}

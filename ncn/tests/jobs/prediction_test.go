package jobs_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

func listDeferredHosts(s job.Status) (names []string) {
	for _, h := range s.Hosts {
		if h.State == job.HostDeferred {
			names = append(names, h.Name)
		}
	}
	return names
}

// blockDNS adds a PodDisruptionBudget that allows no eviction of a DNS pod.
func blockDNS(f *rig.Fixture) {
	f.Kubernetes().AddBudget(kube.PodDisruptionBudget{
		Meta:           kube.Meta{Namespace: "kube-system", Name: "dns"},
		Selector:       &kube.Selector{MatchLabels: map[string]string{"k8s-app": "kube-dns"}},
		MaxUnavailable: "0",
	})
}

// addBusyCheck adds a check that never allows a disruption.
func addBusyCheck(f *rig.Fixture) {
	busy := func(context.Context, ncn.Task) error { return errors.New("busy") }
	f.Site.Checks = []ncn.Check{{Name: "quiet", Before: ncn.Disruption, Run: busy}}
}

func TestTimerPreviewDefersTheNodesWhoseDrainIsBlocked(t *testing.T) {
	rig.Run(t, withWorkers(3), func(t *testing.T, f *rig.Fixture) {
		blockDNS(f)
		workers := []string{"worker1", "worker2", "worker3"}
		for _, name := range workers {
			require.NoError(t, f.Machine(name).WriteFile("/run/reboot-required", fakes.File{}))
		}
		timer := ncn.Timer{Site: f.Site, Spec: ncn.Spec{Op: ncn.OpReboot, Hosts: workers}}
		preview, err := timer.Preview(t.Context())
		require.NoError(t, err)

		result, err := timer.Run(t.Context())

		require.ErrorIs(t, err, lifecycle.Deferred)
		require.Equal(t, listDeferredHosts(result.Jobs[0]), listDeferredHosts(preview.Job))
	})
}

func TestPreviewDefersTheNodesWhoseDrainIsBlocked(t *testing.T) {
	addBarePods := func(f *rig.Fixture) {
		for _, node := range []string{"worker1", "worker2"} {
			f.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "debug-" + node}, Node: node})
		}
	}
	tests := map[string]struct {
		prepare func(*rig.Fixture)
		nodes   int
		want    lifecycle.State
	}{
		"budget":                {prepare: blockDNS, nodes: 3, want: lifecycle.StateDeferred},
		"budget, single node":   {prepare: blockDNS, nodes: 1, want: lifecycle.StateFailed},
		"bare pods":             {prepare: addBarePods, nodes: 3, want: lifecycle.StateDeferred},
		"check":                 {prepare: addBusyCheck, nodes: 3, want: lifecycle.StateDeferred},
		"check, until it halts": {prepare: addBusyCheck, nodes: 4, want: lifecycle.StateFailed},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, withWorkers(4), func(t *testing.T, f *rig.Fixture) {
			jobs := f.Jobs()
			tt.prepare(f)
			spec := ncn.Spec{Op: ncn.OpReboot}
			for i := range tt.nodes {
				spec.Hosts = append(spec.Hosts, fmt.Sprint("worker", i+1))
			}
			preview, err := jobs.Preview(t.Context(), spec)
			require.NoError(t, err)

			err = jobs.Run(t.Context(), spec, job.WithID("real"))

			require.Equal(t, tt.want, lifecycle.StateOf(err), err)
			status, err := jobs.Get(t.Context(), "real")
			require.NoError(t, err)
			require.Equal(t, listDeferredHosts(status), listDeferredHosts(preview.Job))
			require.Len(t, preview.Schedule.Deferred, len(listDeferredHosts(status)))
			if tt.want == lifecycle.StateFailed {
				require.Error(t, preview.Err())
			} else {
				require.NoError(t, preview.Err(), "deferred nodes do not fail a preview")
			}
		})
	}
}

func TestBackupOfAllNodesContinuesPastADeadNode(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpBackup, ncn.OpValidate} {
		rig.Subtest(t, string(op), withWorkers(3), func(t *testing.T, f *rig.Fixture) {
			jobs := f.Jobs()
			f.Site.Checks = []ncn.Check{{Name: "up", Ops: []ncn.Op{ncn.OpValidate}, Script: "true"}}
			f.HandleCommand("check.up", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
				return nil
			})
			f.Machine("worker1").Crash()
			time.Sleep(10 * time.Minute) // until Kubernetes has noticed
			spec := ncn.Spec{Op: op, Hosts: []string{"worker1", "worker2", "worker3"}}

			err := jobs.Run(t.Context(), spec, job.WithID("all"))

			require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
			states := rig.HostStates(t, jobs, "all")
			require.NotEqual(t, job.HostDone, states["worker1"])
			require.Equal(t, job.HostDone, states["worker2"])
			require.Equal(t, job.HostDone, states["worker3"])
		})
	}
}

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

func blockDNS(cluster *fakes.Cluster, _ *ncn.Site) {
	cluster.Kubernetes().AddBudget(kube.PodDisruptionBudget{
		Meta:           kube.Meta{Namespace: "kube-system", Name: "dns"},
		Selector:       &kube.Selector{MatchLabels: map[string]string{"k8s-app": "kube-dns"}},
		MaxUnavailable: "0",
	})
}

func TestTimerPreviewDefersTheNodesWhoseDrainIsBlocked(t *testing.T) {
	runWithWorkers(t, 3, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site, _ *job.Service) {
		blockDNS(cluster, site)
		workers := []string{"worker1", "worker2", "worker3"}
		for _, name := range workers {
			require.NoError(t, cluster.Machine(name).WriteFile("/run/reboot-required", fakes.File{}))
		}
		timer := ncn.Timer{Site: site, Spec: ncn.Spec{Op: ncn.OpReboot, Hosts: workers}}
		preview, err := timer.Preview(t.Context())
		require.NoError(t, err)

		result, err := timer.Run(t.Context())

		require.ErrorIs(t, err, lifecycle.Deferred)
		require.Equal(t, listDeferredHosts(result.Jobs[0]), listDeferredHosts(preview.Job))
	})
}

func TestPreviewDefersTheNodesWhoseDrainIsBlocked(t *testing.T) {
	addBarePods := func(cluster *fakes.Cluster, _ *ncn.Site) {
		for _, node := range []string{"worker1", "worker2"} {
			cluster.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "debug-" + node}, Node: node})
		}
	}
	failCheck := func(_ *fakes.Cluster, site *ncn.Site) {
		site.Checks = []ncn.Check{
			{
				Name:   "quiet",
				Before: ncn.Disruption,
				Run:    func(context.Context, ncn.Task) error { return errors.New("busy") },
			},
		}
	}
	for name, tt := range map[string]struct {
		prepare func(*fakes.Cluster, *ncn.Site)
		nodes   int
		want    lifecycle.State
	}{
		"budget":                {blockDNS, 3, lifecycle.StateDeferred},
		"budget, single node":   {blockDNS, 1, lifecycle.StateFailed},
		"bare pods":             {addBarePods, 3, lifecycle.StateDeferred},
		"check":                 {failCheck, 3, lifecycle.StateDeferred},
		"check, until it halts": {failCheck, 4, lifecycle.StateFailed},
	} {
		t.Run(name, func(t *testing.T) {
			runWithWorkers(t, 4, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site, jobs *job.Service) {
				tt.prepare(cluster, site)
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
				require.Equal(t, tt.want == lifecycle.StateFailed, preview.Err() != nil, preview.Err())
			})
		})
	}
}

func TestBackupOfAllNodesGoesOnPastADeadNode(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpBackup, ncn.OpValidate} {
		t.Run(string(op), func(t *testing.T) {
			runWithWorkers(t, 3, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site, jobs *job.Service) {
				site.Checks = []ncn.Check{{Name: "up", Ops: []ncn.Op{ncn.OpValidate}, Script: "true"}}
				cluster.HandleCommand(
					"check.up",
					func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
						return nil
					},
				)
				cluster.Machine("worker1").Crash()
				time.Sleep(10 * time.Minute)
				spec := ncn.Spec{Op: op, Hosts: []string{"worker1", "worker2", "worker3"}}

				err := jobs.Run(t.Context(), spec, job.WithID("all"))

				require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
				status, err := jobs.Get(t.Context(), "all")
				require.NoError(t, err)
				for _, host := range status.Hosts {
					require.Equal(t, host.Name != "worker1", host.State == job.HostDone, host)
				}
			})
		})
	}
}

package services_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/services"
	"github.com/ncnkit/lifecycle/power"
)

const (
	worldEtcd = "cray-bos-etcd"
	worldPG   = "cray-smd-postgres"
)

// newClusterWorker returns a fake cluster with three workers, and its first worker.
func newClusterWorker(t *testing.T) (*fakes.Cluster, rebuiltWorker) {
	t.Helper()
	w := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 3})
	node, err := w.Node(t.Context(), "ncn-w001")
	require.NoError(t, err)
	return w, rebuiltWorker{services.Worker{API: w.Kube(), Exec: w.Exec(), Inventory: w, Node: node}, w.CFS(), w.CPS()}
}

func TestChecksPassOnHealthyCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, worker := newClusterWorker(t)
		p, err := runPreRebuildChecks(t.Context(), worker, services.WithTimeout(time.Minute))
		require.NoError(t, err)
		require.Equal(t, services.Projections{Node: "ncn-w001", WasProjector: true}, p)
		images, err := services.NexusImages(t.Context(), w.Kube())
		require.NoError(t, err)
		for _, name := range []string{"ncn-w002", "ncn-w003"} {
			require.ElementsMatch(t, images, w.Machine(name).PulledImages())
		}
		require.Empty(t, w.Machine("ncn-w001").PulledImages())
		require.NoError(t, runPostRebuildChecks(t.Context(), worker, p))
	})
}

// Each check fails for its own reason when the world is broken in one place.
func TestEachCheckDetectsItsFault(t *testing.T) {
	service := func(name string) kube.PodRef { return kube.PodRef{Namespace: "services", Name: name} }
	pod := func(name string, change func(*kube.Pod)) func(*testing.T, *fakes.Cluster) {
		return func(_ *testing.T, w *fakes.Cluster) { w.Kubernetes().ChangePod(service(name), change) }
	}
	publishes := func(member int, change func(status map[string]any)) func(*testing.T, *fakes.Cluster) {
		return pod(fmt.Sprintf("%s-%d", worldPG, member), func(p *kube.Pod) {
			status := map[string]any{}
			_ = json.Unmarshal([]byte(p.Annotations["status"]), &status)
			change(status)
			text, _ := json.Marshal(status)
			p.Annotations["status"] = string(text)
		})
	}
	cfs := func(c services.Component) func(*testing.T, *fakes.Cluster) {
		return func(_ *testing.T, w *fakes.Cluster) { w.SetCFSComponent(w.Machine("ncn-w001").XName(), c) }
	}
	for name, tt := range map[string]struct {
		spoil func(*testing.T, *fakes.Cluster)
		step  string
		kind  lifecycle.Kind
		says  string
	}{
		"no list of images": {func(_ *testing.T, w *fakes.Cluster) {
			w.Kubernetes().RemoveObjects(kube.ObjectQuery{Resource: "configmaps", Namespace: "nexus"})
		}, "nexus", lifecycle.NotFound, "deploy cray-precache-images"},
		"a registry refuses": {func(t *testing.T, w *fakes.Cluster) {
			images, err := services.NexusImages(t.Context(), w.Kube())
			require.NoError(t, err)
			w.FailImagePull(images[1])
		}, "nexus", lifecycle.Internal,
			"ncn-w003: cannot pull registry.local/csm-docker/busybox:1.34: exit status 1: FATA[0000] pulling image: " +
				"rpc error: code = NotFound"},
		"all others cordoned": {func(_ *testing.T, w *fakes.Cluster) {
			w.Kubernetes().Cordon("ncn-w002", "alice")
			w.Kubernetes().Cordon("ncn-w003", "alice")
		}, "nexus", lifecycle.Precondition, "ncn-w002 is cordoned; ncn-w003 is cordoned"},
		"an etcd pod is not ready": {pod(worldEtcd+"-1", func(p *kube.Pod) { p.Conditions = workerReady("False") }),
			"etcd-pods", lifecycle.Timeout, "services/cray-bos-etcd-1 on ncn-w00"},
		"two leaders": {publishes(1, func(s map[string]any) { s["role"] = "master" }),
			"postgres", lifecycle.Timeout, "more than one leader: cray-smd-postgres-0, cray-smd-postgres-1"},
		"a replica lags": {publishes(2, func(s map[string]any) { s["xlog_location"] = 1 }),
			"postgres", lifecycle.Timeout, "cray-smd-postgres-2 is 50331647 bytes behind the leader"},
		"an old timeline": {publishes(2, func(s map[string]any) { s["timeline"] = 99 }),
			"postgres", lifecycle.Timeout, "cray-smd-postgres-2 is on timeline 99"},
		"a member stopped": {publishes(2, func(s map[string]any) { s["state"] = "stopped" }),
			"postgres", lifecycle.Timeout, `2 of 3 members are running; cray-smd-postgres-2 is "stopped"`},
		"a status is no JSON": {pod(worldPG+"-2", func(p *kube.Pod) { p.Annotations["status"] = "{" }),
			"postgres", lifecycle.Timeout, "cray-smd-postgres-2: its status annotation cannot be read"},
		"no leader record": {func(_ *testing.T, w *fakes.Cluster) {
			w.Kubernetes().RemoveObjects(kube.ObjectQuery{Resource: "endpoints", Namespace: "services", Name: worldPG})
		}, "postgres", lifecycle.Timeout, "it has no leader"},
		"the cluster was not made": {func(t *testing.T, w *fakes.Cluster) {
			require.NoError(t, w.Kubernetes().SetObject(
				kube.Object{JSON: json.RawMessage(`{"apiVersion":"acid.zalan.do/v1","kind":"postgresql",
				"metadata":{"namespace":"services","name":"` + worldPG +
					`"},"spec":{"numberOfInstances":3},"status":{"PostgresClusterStatus":"CreateFailed"}}`)}))
		}, "postgres", lifecycle.Timeout, `the operator says "CreateFailed"`},
		"being configured": {cfs(services.Component{Status: services.Configuring, Enabled: true, Desired: "site"}),
			"configuration", lifecycle.Timeout, "site is pending"},
		"failed to be configured": {cfs(services.Component{
			Status: services.FailedConfig, Enabled: true, Desired: "site", Errors: 4,
		}),
			"configuration", lifecycle.Precondition, "failed after 4 attempts"},
		"the projection service is down": {func(_ *testing.T, w *fakes.Cluster) {
			w.Fail(fakes.CPSRead.On("ncn-w001"), lifecycle.Denied)
		}, "projections", lifecycle.Denied, ""},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, worker := newClusterWorker(t)
				tt.spoil(t, w)
				_, err := runPreRebuildChecks(t.Context(), worker, services.WithTimeout(time.Minute))
				var e *lifecycle.Error
				require.ErrorAs(t, err, &e)
				require.Equal(t, tt.step, e.Step, err)
				require.ErrorIs(t, err, tt.kind)
				require.ErrorContains(t, err, tt.says)
			})
		})
	}
}

// A worker that loses power takes its etcd and Postgres members with it; that is seen, waited for,
// and passes once it is back.
func TestChecksWaitForWorkerAfterPowerLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, worker := newClusterWorker(t)
		bmc := power.BMC{Host: w.Machine("ncn-w002").BMC()}
		require.NoError(t, w.Power().Do(t.Context(), bmc, power.ActionOff))
		time.Sleep(2 * time.Minute)

		require.ErrorIs(t, services.WaitForEtcdPods(t.Context(), w.Kube(), services.WithTimeout(time.Minute)),
			lifecycle.Timeout)
		err := services.WaitForPostgres(t.Context(), w.Kube(), services.WithTimeout(time.Minute))
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, "ncn-w002")
		images := []string{"registry.local/csm-docker/busybox:1.34"}
		require.NoError(t, services.PullImages(t.Context(), worker.Worker, images),
			"it cannot take Nexus, and is passed over")
		require.Empty(t, w.Machine("ncn-w002").PulledImages())
		require.Equal(t, images, w.Machine("ncn-w003").PulledImages())

		require.NoError(t, w.Power().Do(t.Context(), bmc, power.ActionOn))
		_, err = runPreRebuildChecks(t.Context(), worker, services.WithTimeout(30*time.Minute))
		// Nexus is asked about first, and does not wait for the node: the one other worker that is
		// up is enough.
		require.NoError(t, err)
	})
}

// After a rebuild the projector is put back, and what is not up yet is named.
func TestChecksAfterRebuild(t *testing.T) {
	had := services.Projections{Node: "ncn-w001", WasProjector: true}
	synctest.Test(t, func(t *testing.T) {
		w, worker := newClusterWorker(t)
		w.SetCPSPodState("ncn-w001", "")
		require.NoError(t, runPostRebuildChecks(t.Context(), worker, had))
		ok, why, err := services.CheckProjected(t.Context(), w.CPS(), had)
		require.NoError(t, err)
		require.True(t, ok, why)

		var speaker kube.Pod
		for _, p := range w.Kubernetes().Pods() {
			if p.Node == "ncn-w001" && strings.Contains(p.Name, "speaker") {
				speaker = p
			}
		}
		w.Kubernetes().ChangePod(speaker.Ref(), func(p *kube.Pod) { p.Conditions = workerReady("False") })
		err = runPostRebuildChecks(t.Context(), worker, had, services.WithTimeout(2*time.Minute))
		var e *lifecycle.Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, "key-pods", e.Step)
		require.ErrorContains(t, err, speaker.Name+" on ncn-w001 is not ready")

		w.LoseReply(fakes.CPSDeploy.On("ncn-w001"))
		w.SetCPSPodState("ncn-w001", "")
		require.NoError(t, services.RestoreProjector(t.Context(), w.CPS(), had), "looked, after the answer was lost")
	})
}

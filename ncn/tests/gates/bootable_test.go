package gates_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

func removeFirstImages(w *fakes.Cluster) {
	w.RemoveBootImage("ncn-images/k8s/0.1.109")
	w.RemoveBootImage("ncn-images/ceph/0.1.109")
}

func stopBalancers(w *fakes.Cluster, except string) {
	for _, m := range w.Machines() {
		m.SetServiceEnabled("keepalived.service", m.Name() == except)
	}
}

func TestNothingIsErasedThatCannotReturn(t *testing.T) {
	for operation, v := range map[string]struct {
		op   ncn.Op
		node string
		opts []ncn.Option
	}{
		"rebuild worker":  {ncn.OpRebuild, "ncn-w002", []ncn.Option{ncn.Worker}},
		"rebuild master":  {ncn.OpRebuild, "ncn-m003", []ncn.Option{ncn.Master}},
		"rebuild storage": {ncn.OpRebuild, "ncn-s002", []ncn.Option{ncn.Storage}},
		"destroy OSDs":    {ncn.OpRebuild, "ncn-s002", []ncn.Option{ncn.Storage, rig.DestroyOSDs()}},
		"wipe worker":     {ncn.OpWipe, "ncn-w002", []ncn.Option{ncn.Worker}},
		"wipe storage":    {ncn.OpWipe, "ncn-s002", []ncn.Option{ncn.Storage}},
	} {
		override := fakes.PowerSetBoot.On(v.node).Times(1000)
		for says, spoil := range map[string]func(*fakes.Cluster){
			"cannot be loaded":   removeFirstImages,
			"S3 address":         func(w *fakes.Cluster) { stopBalancers(w, v.node) },
			"BMC cannot be used": func(w *fakes.Cluster) { w.Fail(override, lifecycle.Denied) },
			"no override":        func(w *fakes.Cluster) { w.Ignore(override) },
		} {
			rig.WithAllRoles(t, operation+"/"+says, func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
				if operation == "wipe worker" {
					require.NoError(t, ncn.Drain(t.Context(), s.Host(v.node)))
				}
				p, err := rig.PlanHost(t.Context(), s.Host(v.node), v.op, v.opts...)
				require.NoError(t, err)
				spoil(w)
				require.ErrorContains(t, rig.RunPlan(t.Context(), s, p), says)
				rig.RequireNotErased(t, w, v.node)
			})
		}
	}
}

func TestBMCIsCheckedAgainBeforeTheErasing(t *testing.T) {
	for node, role := range map[string]lifecycle.Role{
		"ncn-w002": ncn.Worker, "ncn-m003": ncn.Master, "ncn-s002": ncn.Storage,
	} {
		rig.WithAllRoles(t, node, func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
			w.Fail(fakes.PowerSetBoot.On(node).After(2).Times(1000), lifecycle.Denied)
			require.ErrorIs(t, ncn.Rebuild(t.Context(), s.Host(node), role), lifecycle.Denied)
			rig.RequireNotErased(t, w, node)
		})
	}
}

func TestCanReturn(t *testing.T) {
	rig.WithAllRoles(t, "a healthy cluster", func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
		for _, m := range w.Machines() {
			require.NoError(t, ncn.CheckBootable(t.Context(), s.Host(m.Name())))
		}
		require.Empty(t, w.Calls())
	})
	rig.WithAllRoles(t, "unknown images", func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
		w.RemoveBootImage("boot-images/" + rig.UnnamedImage)
		for _, image := range []ncn.Option{
			ncn.Image("ncn-images/k8s", "0.1.1100"), ncn.Image("boot-images", rig.UnnamedImage),
		} {
			require.ErrorIs(t, ncn.CheckBootable(t.Context(), s.Host("ncn-w001"), image), lifecycle.Precondition)
			_, err := rig.PlanHost(t.Context(), s.Host("ncn-w001"), ncn.OpRebuild, ncn.Worker, image)
			require.ErrorIs(t, err, lifecycle.Precondition)
		}
	})
	rig.WithAllRoles(t, "DHCP is down", func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
		w.Kubernetes().AddWorkload(memkube.Workload{
			Kind: "Deployment", Namespace: "services", Name: "cray-dhcp-kea", Replicas: 1, On: []string{"ncn-w002"},
			Labels: map[string]string{"app.kubernetes.io/name": "cray-dhcp-kea"},
		})
		require.NoError(t, power.TurnOff(fakes.AllowUnsafe(t.Context()), w.Power(), rig.BMCOfNode(w, "ncn-w002")))
		time.Sleep(2 * time.Minute)
		require.ErrorIs(t, ncn.CheckBootable(t.Context(), s.Host("ncn-w001")), lifecycle.Unavailable)
		time.Sleep(10 * time.Minute)
		require.NoError(t, ncn.CheckBootable(t.Context(), s.Host("ncn-w001")))
	})
}

func TestStorageImageIsRefusedForAWorker(t *testing.T) {
	image := ncn.Image("boot-images", rig.UnnamedImage)
	for _, by := range []string{"name", "use"} {
		rig.WithAllRoles(t, by, func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
			if by == "name" {
				w.AddBootImage("boot-images/"+rig.UnnamedImage, "secure-storage-ceph-6.2.29-x86_64.squashfs")
			} else {
				require.NoError(t, ncn.SetBootParameters(t.Context(), s.Host("ncn-s003"), image))
			}
			require.ErrorIs(t, ncn.Rebuild(t.Context(), s.Host("ncn-w002"), ncn.Worker, image), lifecycle.Precondition)
			rig.RequireNotErased(t, w, "ncn-w002")
			require.NoError(t, ncn.CheckBootable(t.Context(), s.Host("ncn-s001"), image))
		})
	}
}

func TestWorkerIsNotErasedWhileItsSourcesAreOff(t *testing.T) {
	for _, source := range []string{"ncn-m001", "ncn-s001"} {
		rig.WithAllRoles(t, source, func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
			require.NoError(t, power.TurnOff(fakes.AllowUnsafe(t.Context()), w.Power(), rig.BMCOfNode(w, source)))
			err := ncn.Rebuild(t.Context(), s.Host("ncn-w002"), ncn.Worker)
			require.ErrorIs(t, err, lifecycle.Precondition)
			require.ErrorContains(t, err, source)
			rig.RequireNotErased(t, w, "ncn-w002")
			require.NoError(t, ncn.CheckBootable(t.Context(), s.Host(source)), "its own fault")
		})
	}
}

func TestRebootWithoutS3(t *testing.T) {
	const node = "ncn-w002"
	rig.WithAllRoles(t, "a healthy node stays on", func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
		stopBalancers(w, "")
		require.ErrorIs(t, ncn.Reboot(t.Context(), s.Host(node)), lifecycle.Unavailable)
		rig.RequireNotErased(t, w, node)
	})
	rig.WithAllRoles(t, "an erased node boots when S3 is back", func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
		require.NoError(t, ncn.Drain(t.Context(), s.Host(node)))
		require.NoError(t, ncn.Wipe(t.Context(), s.Host(node), ncn.Worker))
		stopBalancers(w, "")
		began := time.Now()
		time.AfterFunc(20*time.Minute, func() { stopBalancers(w, "ncn-s001") })
		require.NoError(t, ncn.Reboot(t.Context(), s.Host(node)))
		require.Greater(t, time.Since(began), 20*time.Minute)
	})
}

func TestKilledDuringTheBMCCheck(t *testing.T) {
	const node = "ncn-w002"
	for _, then := range []string{"cancel", "resume without the image"} {
		rig.WithAllRoles(t, then, func(t *testing.T, w *fakes.Cluster, s *ncn.Site) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			first := w.Journal().Process("first")
			w.OnCall(nil, func(c fakes.Call) error {
				if c.Op != fakes.PowerSetBoot {
					return nil
				}
				first.Kill()
				cancel()
				w.OnCall(func(fakes.Call) error { return errors.New("killed") }, nil)
				return errors.New("killed")
			})
			p, err := rig.PlanHost(ctx, s.Host(node), ncn.OpRebuild, ncn.Worker)
			require.NoError(t, err)
			require.Error(t, engine.Run(ctx, p, engine.WithJournal(first)))
			w.OnCall(nil, nil)
			if then == "cancel" {
				require.NoError(t, engine.Cancel(t.Context(), p.ID, rig.PlannerOf(s), "test",
					engine.WithJournal(w.Journal())))
			} else {
				removeFirstImages(w)
				require.ErrorIs(t, rig.ResumeRun(t.Context(), s, p.ID), lifecycle.Incomplete)
			}
			rig.RequireNotErased(t, w, node)
		})
	}
}

func TestComputeImageIsRefused(t *testing.T) {
	rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
		w.AddBootImage("boot-images/"+rig.UnnamedImage, "compute-csm-1.5-6.1.86-x86_64")
		require.ErrorIs(
			t,
			ncn.Rebuild(t.Context(), s.Host(node), ncn.Worker, ncn.Image("boot-images", rig.UnnamedImage)),
			lifecycle.Precondition,
		)
		rig.RequireNotErased(t, w, node)
	}, rig.Worker)
}

func TestImageOfCSM13NeedsEvidence(t *testing.T) {
	rig.ForEachNode(t, func(t *testing.T, w *fakes.Cluster, s *ncn.Site, node string) {
		require.NoError(t, bss.Update(t.Context(), w.BSS(), w.Machine(node).XName(), func(e *bss.Entry) error {
			const dir = "s3://boot-images/k8s/0.3.599/"
			p := bss.ParseParams(e.Params)
			err := p.Set("metal.server", dir+"rootfs")
			e.Params, e.Kernel, e.Initrd = p.String(), dir+"kernel", dir+"initrd"
			return err
		}))
		require.ErrorIs(t, ncn.Rebuild(t.Context(), s.Host(node), ncn.Master), lifecycle.Precondition)
		rig.RequireNotErased(t, w, node)
		encryptSecrets(t, w, "d857.yaml")
		require.ErrorContains(t, ncn.CheckBootable(t.Context(), s.Host(node)), "encrypt")
	}, rig.Master)
}

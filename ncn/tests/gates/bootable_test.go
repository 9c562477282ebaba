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
)

// removeFirstImages removes the images that the nodes of a CSM 1.2 cluster are running.
func removeFirstImages(cluster *fakes.Cluster) {
	cluster.RemoveBootImage("ncn-images/k8s/0.1.109")
	cluster.RemoveBootImage("ncn-images/ceph/0.1.109")
}

// stopBalancers stops the S3 load balancer on all nodes except the named one, if any.
func stopBalancers(cluster *fakes.Cluster, except string) {
	for _, m := range cluster.Machines() {
		m.SetServiceEnabled("keepalived.service", m.Name() == except)
	}
}

func TestNothingIsErasedThatCannotReturn(t *testing.T) {
	tests := map[string]struct {
		op   ncn.Op
		node string
		opts []ncn.Option
	}{
		"rebuild worker":  {op: ncn.OpRebuild, node: "ncn-w002", opts: []ncn.Option{ncn.Worker}},
		"rebuild master":  {op: ncn.OpRebuild, node: "ncn-m003", opts: []ncn.Option{ncn.Master}},
		"rebuild storage": {op: ncn.OpRebuild, node: "ncn-s002", opts: []ncn.Option{ncn.Storage}},
		"destroy OSDs":    {op: ncn.OpRebuild, node: "ncn-s002", opts: []ncn.Option{ncn.Storage, rig.DestroyOSDs()}},
		"wipe worker":     {op: ncn.OpWipe, node: "ncn-w002", opts: []ncn.Option{ncn.Worker}},
		"wipe storage":    {op: ncn.OpWipe, node: "ncn-s002", opts: []ncn.Option{ncn.Storage}},
	}

	for operation, tt := range tests {
		override := fakes.PowerSetBoot.On(tt.node).Times(rig.EveryCall)
		faults := map[string]func(*fakes.Cluster){ // by the expected error text
			"cannot be loaded":   removeFirstImages,
			"S3 address":         func(cluster *fakes.Cluster) { stopBalancers(cluster, tt.node) },
			"BMC cannot be used": func(cluster *fakes.Cluster) { cluster.Fail(override, lifecycle.Denied) },
			"no override":        func(cluster *fakes.Cluster) { cluster.Ignore(override) },
		}
		for wantText, inject := range faults {
			rig.Subtest(t, operation+"/"+wantText, rig.CSMWithSpares(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
				if tt.op == ncn.OpWipe && tt.node == rig.Worker { // a wipe refuses a worker that is in service
					require.NoError(t, ncn.Drain(t.Context(), f.Site.Host(tt.node)))
				}
				p, err := rig.PlanHost(t.Context(), f.Site.Host(tt.node), tt.op, tt.opts...)
				require.NoError(t, err)
				inject(f.Cluster)

				require.ErrorContains(t, rig.RunPlan(t.Context(), f.Site, p), wantText)

				rig.RequireNotErased(t, f.Cluster, tt.node)
			})
		}
	}
}

func TestBMCIsCheckedAgainBeforeTheErasing(t *testing.T) {
	for _, node := range []string{"ncn-w002", "ncn-m003", "ncn-s002"} {
		rig.Subtest(t, node, rig.CSMWithSpares(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
			// The first check sets and clears the boot override. Every later write fails.
			f.Fail(fakes.PowerSetBoot.On(node).After(2).Times(rig.EveryCall), lifecycle.Denied)

			require.ErrorIs(t, ncn.Rebuild(t.Context(), f.Site.Host(node), rig.RoleByName(node)), lifecycle.Denied)

			rig.RequireNotErased(t, f.Cluster, node)
		})
	}
}

func TestCheckBootable(t *testing.T) {
	rig.Subtest(t, "a healthy cluster", rig.CSMWithSpares(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		for _, m := range f.Machines() {
			require.NoError(t, ncn.CheckBootable(t.Context(), f.Site.Host(m.Name())))
		}
		require.Empty(t, f.Calls())
	})

	rig.Subtest(t, "unknown images", rig.CSMWithSpares(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		f.RemoveBootImage("boot-images/" + rig.UnnamedImage)
		images := []ncn.Option{
			ncn.Image("ncn-images/k8s", "0.1.1100"), ncn.Image("boot-images", rig.UnnamedImage),
		}

		for _, image := range images {
			require.ErrorIs(t, ncn.CheckBootable(t.Context(), f.Site.Host("ncn-w001"), image), lifecycle.Precondition)
			_, err := rig.PlanHost(t.Context(), f.Site.Host("ncn-w001"), ncn.OpRebuild, ncn.Worker, image)
			require.ErrorIs(t, err, lifecycle.Precondition)
		}
	})

	rig.Subtest(t, "DHCP is down", rig.CSMWithSpares(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		f.Kubernetes().AddWorkload(memkube.Workload{
			Kind: "Deployment", Namespace: "services", Name: "cray-dhcp-kea", Replicas: 1, On: []string{"ncn-w002"},
			Labels: map[string]string{"app.kubernetes.io/name": "cray-dhcp-kea"},
		})
		rig.TurnOff(t, f.Cluster, "ncn-w002")

		time.Sleep(2 * time.Minute) // until the pod is no longer ready
		require.ErrorIs(t, ncn.CheckBootable(t.Context(), f.Site.Host("ncn-w001")), lifecycle.Unavailable)

		time.Sleep(10 * time.Minute) // until the pod has moved
		require.NoError(t, ncn.CheckBootable(t.Context(), f.Site.Host("ncn-w001")))
	})
}

// A storage image is recognized by its name, or because a storage node uses it.
func TestStorageImageIsRefusedForAWorker(t *testing.T) {
	image := ncn.Image("boot-images", rig.UnnamedImage)
	tests := map[string]func(*rig.Fixture){
		"by name": func(f *rig.Fixture) {
			f.AddBootImage("boot-images/"+rig.UnnamedImage, "secure-storage-ceph-6.2.29-x86_64.squashfs")
		},
		"by use": func(f *rig.Fixture) {
			require.NoError(f.T, ncn.SetBootParameters(f.T.Context(), f.Site.Host("ncn-s003"), image))
		},
	}

	for name, markAsStorageImage := range tests {
		rig.Subtest(t, name, rig.CSMWithSpares(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
			markAsStorageImage(f)

			err := ncn.Rebuild(t.Context(), f.Site.Host("ncn-w002"), ncn.Worker, image)

			require.ErrorIs(t, err, lifecycle.Precondition)
			rig.RequireNotErased(t, f.Cluster, "ncn-w002")
			require.NoError(t, ncn.CheckBootable(t.Context(), f.Site.Host("ncn-s001"), image))
		})
	}
}

func TestWorkerIsNotErasedWhileItsSourcesAreOff(t *testing.T) {
	for _, source := range []string{"ncn-m001", "ncn-s001"} {
		rig.Subtest(t, source, rig.CSMWithSpares(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
			rig.TurnOff(t, f.Cluster, source)

			err := ncn.Rebuild(t.Context(), f.Site.Host("ncn-w002"), ncn.Worker)

			require.ErrorIs(t, err, lifecycle.Precondition)
			require.ErrorContains(t, err, source)
			rig.RequireNotErased(t, f.Cluster, "ncn-w002")
			require.NoError(t, ncn.CheckBootable(t.Context(), f.Site.Host(source)), "the source itself can boot")
		})
	}
}

func TestRebootWithoutS3(t *testing.T) {
	const node = "ncn-w002"
	rig.Subtest(t, "a healthy node stays on", rig.CSMWithSpares(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		stopBalancers(f.Cluster, "")

		require.ErrorIs(t, ncn.Reboot(t.Context(), f.Site.Host(node)), lifecycle.Unavailable)

		rig.RequireNotErased(t, f.Cluster, node)
	})

	rig.Subtest(t, "an erased node waits for S3", rig.CSMWithSpares(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		require.NoError(t, ncn.Drain(t.Context(), f.Site.Host(node)))
		require.NoError(t, ncn.Wipe(t.Context(), f.Site.Host(node), ncn.Worker))
		stopBalancers(f.Cluster, "")
		began := time.Now()
		time.AfterFunc(20*time.Minute, func() { stopBalancers(f.Cluster, "ncn-s001") })

		require.NoError(t, ncn.Reboot(t.Context(), f.Site.Host(node)))

		require.Greater(t, time.Since(began), 20*time.Minute)
	})
}

func TestKilledDuringTheBMCCheck(t *testing.T) {
	const node = "ncn-w002"

	rig.Subtest(t, "cancel", rig.CSMWithSpares(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		run := killRebuildDuringBMCCheck(t, f, node)

		err := engine.Cancel(t.Context(), run, rig.PlannerOf(f.Site), "test", engine.WithJournal(f.Journal()))

		require.NoError(t, err)
		rig.RequireNotErased(t, f.Cluster, node)
	})

	rig.Subtest(t, "resume without the image", rig.CSMWithSpares(fakes.CSM12), func(t *testing.T, f *rig.Fixture) {
		run := killRebuildDuringBMCCheck(t, f, node)
		removeFirstImages(f.Cluster)

		err := rig.ResumeRun(t.Context(), f.Site, run)

		require.ErrorIs(t, err, lifecycle.Incomplete)
		rig.RequireNotErased(t, f.Cluster, node)
	})
}

// killRebuildDuringBMCCheck kills a rebuild right after it has set its first boot override.
func killRebuildDuringBMCCheck(t *testing.T, f *rig.Fixture, node string) (run string) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	process := f.Journal().Process("first")
	f.OnCall(nil, func(c fakes.Call) error {
		if c.Op != fakes.PowerSetBoot {
			return nil
		}
		process.Kill()
		cancel()
		f.OnCall(func(fakes.Call) error { return errors.New("killed") }, nil)
		return errors.New("killed")
	})
	defer f.OnCall(nil, nil)

	plan, err := rig.PlanHost(ctx, f.Site.Host(node), ncn.OpRebuild, ncn.Worker)
	require.NoError(t, err)
	require.Error(t, engine.Run(ctx, plan, engine.WithJournal(process)))
	return plan.ID
}

func TestComputeImageIsRefused(t *testing.T) {
	const node = rig.Worker
	rig.Run(t, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
		f.AddBootImage("boot-images/"+rig.UnnamedImage, "compute-csm-1.5-6.1.86-x86_64")

		err := ncn.Rebuild(t.Context(), f.Site.Host(node), ncn.Worker, ncn.Image("boot-images", rig.UnnamedImage))

		require.ErrorIs(t, err, lifecycle.Precondition)
		rig.RequireNotErased(t, f.Cluster, node)
	})
}

func TestImageOfCSM13NeedsEvidence(t *testing.T) {
	const node = rig.Master
	rig.Run(t, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
		require.NoError(t, bss.Update(t.Context(), f.BSS(), f.Machine(node).XName(), func(e *bss.Entry) error {
			const dir = "s3://boot-images/k8s/0.3.599/"
			p := bss.ParseParams(e.Params)
			err := p.Set("metal.server", dir+"rootfs")
			e.Params = p.String()
			e.Kernel, e.Initrd = dir+"kernel", dir+"initrd"
			return err
		}))

		require.ErrorIs(t, ncn.Rebuild(t.Context(), f.Site.Host(node), ncn.Master), lifecycle.Precondition)
		rig.RequireNotErased(t, f.Cluster, node)

		encryptSecrets(t, f.Cluster, "d857.yaml")
		require.ErrorContains(t, ncn.CheckBootable(t.Context(), f.Site.Host(node)), "encrypt")
	})
}

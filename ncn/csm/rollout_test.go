package csm_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

const (
	joinCommand   = "/etc/cray/kubernetes/join-command"
	refreshScript = "/srv/cray/scripts/kubernetes/token-certs-refresh.sh"
)

func masters() []string { return []string{"ncn-m001", "ncn-m002", "ncn-m003"} }
func workers() []string { return []string{"ncn-w001", "ncn-w002", "ncn-w003"} }

// onRelease runs a subtest on a cluster of that release, with three nodes of each role.
func onRelease(t *testing.T, name string, release fakes.Release, f func(*testing.T, *fakes.Cluster, *ncn.Site)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			cluster := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 3, Storage: 3, Release: release})
			f(t, cluster, cluster.Site())
		})
	})
}

// onRolloutReleases runs f on each release that gets rollouts.
func onRolloutReleases(t *testing.T, f func(*testing.T, *fakes.Cluster, *ncn.Site)) {
	t.Helper()
	for _, release := range []fakes.Release{fakes.CSM16, fakes.CSM17} {
		onRelease(t, string(release), release, f)
	}
}

func readComponent(t *testing.T, cluster *fakes.Cluster, node string) csm.Component {
	t.Helper()
	c, err := cluster.CFS().Component(t.Context(), cluster.Machine(node).XName())
	require.NoError(t, err)
	return c
}

// lateReporter is the CFS of a site at which a new system gets its token from Spire late. Until
// then, the component is as the run has left it.
type lateReporter struct {
	csm.Configuration
	machine *fakes.Machine

	mu     sync.Mutex
	last   csm.Component
	report time.Time
}

func (r *lateReporter) Component(ctx context.Context, xname string) (csm.Component, error) {
	current, err := r.Configuration.Component(ctx, xname)
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.machine.Generation() == 1:
		r.last = current
	case r.report.IsZero():
		r.report = time.Now().Add(time.Hour)
	case time.Now().After(r.report):
		return current, err
	}
	return r.last, err
}

// An installation changes nothing in CFS, so the old system's status "configured" is no evidence.
func TestRebuildWaitsForTheConfigurationOfTheNewSystem(t *testing.T) {
	onRolloutReleases(t, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		cfs := &lateReporter{Configuration: cluster.CFS(), machine: cluster.Machine("ncn-w002")}
		services := cluster.CSM()
		services.CFS = cfs
		csm.Configure(site, services)

		require.NoError(t, ncn.Rebuild(t.Context(), site.Host("ncn-w002"), ncn.Worker))

		require.False(t, cfs.report.IsZero())
		require.True(t, time.Now().After(cfs.report), "the rebuild has ended before the node was configured")
	})
}

func TestRebootByCommandWaitsForTheConfiguration(t *testing.T) {
	onRelease(t, "rebooted", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		site.Power = nil

		require.NoError(t, ncn.Reboot(t.Context(), site.Host("ncn-w002")))

		require.True(t, slices.ContainsFunc(cluster.Calls(), func(c fakes.Call) bool { return c.Op == fakes.CFSPatch }))
		c := readComponent(t, cluster, "ncn-w002")
		require.True(t, c.Enabled)
		require.Equal(t, csm.FullyConfigured, c.Status)
	})

	onRelease(t, "not rebooted", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		site.Power = nil
		site.Actions = []ncn.Action{{
			Name: "fails", Phase: ncn.Drained, Applies: ncn.Always,
			Do: ncn.Func(func(context.Context, ncn.Task) error {
				require.False(t, readComponent(t, cluster, "ncn-w002").Enabled)
				return errors.New("no")
			}),
		}}

		require.Error(t, ncn.Reboot(t.Context(), site.Host("ncn-w002")))
		require.True(t, readComponent(t, cluster, "ncn-w002").Enabled)
	})
}

func expireJoinCommand(t *testing.T, cluster *fakes.Cluster) (first *fakes.Machine) {
	t.Helper()
	global, err := cluster.BSS().Get(t.Context(), bss.Global)
	require.NoError(t, err)
	name, _ := bss.GetMetaData(global, "first-master-hostname")
	first = cluster.Machine(name.(string))
	for _, file := range []string{joinCommand, joinCommand + "-control-plane"} {
		require.NoError(t, first.PutFile(file, fakes.File{Data: []byte("kubeadm join --token expired\n"), Mode: 0o644}))
	}
	return first
}

// With an expired command, the first boot retries forever (docs-csm, known issue
// kubeadm_join_token_missing_during_ncn_rebuild).
func TestNothingIsErasedWithADeadJoinCommand(t *testing.T) {
	for node, role := range map[string]lifecycle.Role{"ncn-m003": ncn.Master, "ncn-w002": ncn.Worker} {
		onRelease(t, node+" renews it", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
			expireJoinCommand(t, cluster)
			require.NoError(t, ncn.Rebuild(t.Context(), site.Host(node), role))
		})

		onRelease(t, node+" has no script", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
			require.NoError(t, expireJoinCommand(t, cluster).Remove(refreshScript))
			require.NoError(t, ncn.Rebuild(t.Context(), site.Host(node), role))
		})

		onRelease(t, node+" cannot renew it", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
			first := expireJoinCommand(t, cluster)
			require.NoError(t, first.Remove(refreshScript))
			cluster.Fail(fakes.Exec.Command("csm.promote"), lifecycle.Internal)

			require.ErrorIs(t, ncn.Rebuild(t.Context(), site.Host(node), role), lifecycle.Incomplete)
			require.Equal(t, 1, cluster.Machine(node).Generation())
			require.NoError(t, ncn.Validate(t.Context(), site.Host(node)))
		})

		onRelease(t, node+" drains slowly", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
			site.Actions = []ncn.Action{{
				Name: "slow", Phase: ncn.Drained, Applies: ncn.Always,
				Do: ncn.Func(func(context.Context, ncn.Task) error { expireJoinCommand(t, cluster); return nil }),
			}}
			require.NoError(t, ncn.Rebuild(t.Context(), site.Host(node), role))
		})
	}
}

// The script of a first master that was never promoted renews only the token, because its --config
// names no file (node-images, kubernetes-cloudinit.sh).
func TestMissingKubeadmCertsAreUploaded(t *testing.T) {
	const config, secret = "/etc/cray/kubernetes/kubeadm.yaml", "/etc/cray/kubernetes/kubeadm-certs"
	tests := map[string]func(first *fakes.Machine) error{
		"no Secret":     func(m *fakes.Machine) error { return errors.Join(m.Remove(config), m.Remove(secret)) },
		"an old Secret": func(m *fakes.Machine) error { return m.Remove(config) },
		"another key": func(m *fakes.Machine) error {
			return m.PutFile(config, fakes.File{Data: []byte("0123\n"), Mode: 0o644})
		},
	}

	for name, harm := range tests {
		onRelease(t, name, fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
			first := expireJoinCommand(t, cluster)
			require.NoError(t, harm(first))
			site.Actions = []ncn.Action{{
				Name: "two-hours", Phase: ncn.Drained, Applies: ncn.Always,
				Do: ncn.Func(func(context.Context, ncn.Task) error { return first.Remove(secret) }),
			}}

			require.NoError(t, ncn.Rebuild(t.Context(), site.Host("ncn-m003"), ncn.Master))
		})

		onRelease(t, name+", and no cure", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
			require.NoError(t, harm(expireJoinCommand(t, cluster)))
			cluster.Fail(fakes.Exec.Command("csm.promote"), lifecycle.Internal)

			err := ncn.Rebuild(t.Context(), site.Host("ncn-m003"), ncn.Master)

			require.ErrorIs(t, err, lifecycle.Incomplete)
			require.ErrorContains(t, err, "promote-initial-master.sh")
			require.Equal(t, 1, cluster.Machine("ncn-m003").Generation())
			require.NoError(t, ncn.Rebuild(t.Context(), site.Host("ncn-w002"), ncn.Worker), "needs no certificates")
		})
	}
}

func hasRunReleaseScripts(cluster *fakes.Cluster) bool {
	return len(cluster.Machine("ncn-m001").ListPathsUnder("/var/log/csm")) > 0
}

// HPE's rollouts within a release end with the last node (docs-csm,
// upgrade/1.5.2/Upgrade_NCN_images.md).
func TestImageOfTheSameReleaseLeavesTheControlPlaneAlone(t *testing.T) {
	onRolloutReleases(t, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		image, _ := cluster.Release().NextImages()
		nodes := slices.Concat(masters(), workers())

		require.NoError(t, ncn.Upgrade(t.Context(), site, nodes, ncn.Image(image.Path, image.Version)))
		require.False(t, hasRunReleaseScripts(cluster))

		require.NoError(t, ncn.PostUpgrade(t.Context(), site.Host("ncn-m001")))
		require.True(t, hasRunReleaseScripts(cluster), "the operator has asked for them")
	})
}

// The masters were upgraded yesterday, and the workers are today. The images' names have no
// version.
func TestLastUpgradeOfAClassHasItsPostUpgrade(t *testing.T) {
	onRelease(t, "1.6", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		const ofMasters, ofWorkers = "aaaaaaaa-0000-4000-8000-000000000001", "aaaaaaaa-0000-4000-8000-000000000002"
		cluster.AddBootImage("boot-images/"+ofMasters, "master-site-march")
		cluster.AddBootImage("boot-images/"+ofWorkers, "worker-site-march")
		require.NoError(t, ncn.Upgrade(t.Context(), site, masters(), ncn.Image("boot-images", ofMasters)))

		var events strings.Builder
		site.Observer = func(e lifecycle.Event) { events.WriteString(e.String() + "\n") }
		require.NoError(t, ncn.Upgrade(t.Context(), site, workers(), ncn.Image("boot-images", ofWorkers)))
		require.Contains(t, events.String(), "post-kubernetes")
		require.Contains(t, events.String(), "step post-upgrade")
		require.False(t, hasRunReleaseScripts(cluster))
	})
}

// An installation leaves both settings behind (cray-site-init, its defaults), and HPE's procedures
// for storage nodes correct them.
func TestStorageNodeOfANewSiteCanBeRebuilt(t *testing.T) {
	onRolloutReleases(t, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		const bootstrap = "/srv/cray/scripts/common/storage-ceph-cloudinit.sh"
		xname := cluster.Machine("ncn-s001").XName()
		require.NoError(t, bss.Update(t.Context(), cluster.BSS(), bss.Global, func(e *bss.Entry) error {
			return bss.SetMetaData(e, "wipe-ceph-osds", "yes")
		}))
		require.NoError(t, bss.Update(t.Context(), cluster.BSS(), xname, func(e *bss.Entry) error {
			return bss.SetUserData(e, "runcmd", []any{"/srv/cray/scripts/metal/net-init.sh", bootstrap})
		}))

		require.NoError(t, ncn.Rebuild(t.Context(), site.Host("ncn-s001"), ncn.Storage))

		global, err := cluster.BSS().Get(t.Context(), bss.Global)
		require.NoError(t, err)
		wipes, _ := bss.GetMetaData(global, "wipe-ceph-osds")
		require.Equal(t, "no", wipes)
		entry, err := cluster.BSS().Get(t.Context(), xname)
		require.NoError(t, err)
		commands, _ := bss.GetUserData(entry, "runcmd")
		require.Equal(t, []any{"/srv/cray/scripts/metal/net-init.sh"}, commands)
	})
}

func TestImageWithoutDVSIsAnnouncedBeforeTheFirstWorker(t *testing.T) {
	onRelease(t, "1.6", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		const id = "aaaaaaaa-0000-4000-8000-000000000017"
		cluster.AddBootImage("boot-images/"+id, "secure-kubernetes-7.2.18-x86_64.squashfs")
		fakeaccess.ClusterOf(cluster).EnableDVSProjection(workers()...)
		image := ncn.Image("boot-images", id)
		prepared := ncn.Waive("release-upgrade", "prepared by hand")

		err := ncn.Upgrade(t.Context(), site, slices.Concat(masters(), workers()), image, prepared)
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, "dvs-removal")
		require.Empty(t, cluster.Calls())

		require.NoError(t, ncn.Rebuild(t.Context(), site.Host("ncn-w001"), ncn.Worker, image, prepared,
			ncn.Waive("dvs-removal", "all compute nodes boot by iSCSI")))
	})
}

// With three workers, one pod of each gateway has no node until the rebuilt worker is uncordoned.
func TestGatewayPodThatWaitsForTheWorkerFailsNoRebuild(t *testing.T) {
	onRolloutReleases(t, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		cluster.Kubernetes().AddWorkload(memkube.Workload{
			Kind:         "Deployment",
			Namespace:    "istio-system",
			Name:         "istio-ingressgateway",
			Replicas:     3,
			AntiAffinity: true,
		})
		require.NoError(t, ncn.Rebuild(t.Context(), site.Host("ncn-w002"), ncn.Worker))

		stuck := cluster.Kubernetes().AddPod(kube.Pod{Node: "ncn-w001", Meta: kube.Meta{
			Namespace: "istio-system",
			Name:      "istio-ingressgateway-0",
			Labels:    map[string]string{"app": "istio-ingressgateway"},
		}})
		cluster.Kubernetes().ChangePod(stuck.Ref(), func(p *kube.Pod) { p.Phase, p.Conditions = kube.Pending, nil })
		err := ncn.Rebuild(t.Context(), site.Host("ncn-w003"), ncn.Worker)
		require.ErrorAs(t, err, new(*ncn.ValidationError), "the cordon does not explain this pod")
	})
}

// HPE's rollout guide lists these files as lost with a master's disks.
func TestMasterKeepsTheFilesOfItsAdministrators(t *testing.T) {
	onRelease(t, "1.6", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		files := []string{
			"/root/.bashrc", "/root/.screenrc", "/root/.config/cray/configurations/default", "/root/.ssh/config",
			"/root/.ssh/authorized_keys", "/var/spool/cron/tabs/root",
		}
		master := cluster.Machine("ncn-m003")
		for _, name := range files {
			require.NoError(t, master.PutFile(name, fakes.File{Data: []byte("mine"), Mode: 0o600}))
		}

		require.NoError(t, ncn.Rebuild(t.Context(), site.Host("ncn-m003"), ncn.Master))

		for _, name := range files {
			data, err := master.ReadFile(name)
			require.NoError(t, err)
			require.Equal(t, "mine", string(data), name)
		}
	})
}

// A boot by hand skips the actions of the phase Off, so the wipe itself disables the CFS component.
func TestWipedNodeThatIsBootedByHandWaitsForItsConfiguration(t *testing.T) {
	onRelease(t, "1.6", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		require.NoError(t, ncn.Drain(t.Context(), site.Host("ncn-w002")))
		require.NoError(t, ncn.Wipe(t.Context(), site.Host("ncn-w002"), ncn.Worker))

		require.False(t, readComponent(t, cluster, "ncn-w002").Enabled)
		cluster.AllowArmed("ncn-w002")
	})
}

func TestRefusedRebuildLeavesTheNodeEnabledInCFS(t *testing.T) {
	onRelease(t, "1.6", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		site.Checks = []ncn.Check{{Name: "no", Before: ncn.Shutdown, Run: func(context.Context, ncn.Task) error {
			return errors.New("no")
		}}}

		require.Error(t, ncn.Rebuild(t.Context(), site.Host("ncn-w002"), ncn.Worker))
		require.True(t, readComponent(t, cluster, "ncn-w002").Enabled)
	})
}

func TestWaiversOfCFSDropNothingElse(t *testing.T) {
	onRelease(t, "disabling", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		err := ncn.Rebuild(t.Context(), site.Host("ncn-w002"), ncn.Worker, ncn.Waive("cfs-disable", "slow"))
		require.ErrorIs(t, err, lifecycle.Invalid)
		require.Empty(t, cluster.Calls())
	})

	onRelease(t, "wait", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		cluster.AddCFSConfiguration("new")
		next, _ := cluster.Release().NextImages()
		image := ncn.Image(next.Path, next.Version)
		node := []string{"ncn-w002"}
		require.NoError(t, ncn.Upgrade(t.Context(), site, node, image))

		require.NoError(t, ncn.Upgrade(t.Context(), site, node, image, ncn.Spec{Configuration: "new"},
			ncn.Spec{GlobalData: map[string]any{"a": "b"}}, ncn.Waive("configured", "slow")))

		c := readComponent(t, cluster, "ncn-w002")
		require.Equal(t, "new", c.Desired)
		require.True(t, c.Enabled)
	})
}

func TestPostUpgradeAcceptsImagesWithAndWithoutAVersion(t *testing.T) {
	onRelease(t, "1.6", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		const id = "aaaaaaaa-0000-4000-8000-000000000002"
		cluster.AddBootImage("boot-images/"+id, "worker-site-march")
		require.NoError(t, ncn.Upgrade(t.Context(), site, workers(), ncn.Image("boot-images", id)))

		require.NoError(t, ncn.PostUpgrade(t.Context(), site.Host("ncn-m001")))
	})
}

func TestOlderKubeletIsNoChangeOfRelease(t *testing.T) {
	onRelease(t, "1.6", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		cluster.Kubernetes().ChangeNode("ncn-w003", func(n *kube.Node) { n.KubeletVersion = "v1.23.4" })
		image, _ := cluster.Release().NextImages()

		require.NoError(t, ncn.Upgrade(t.Context(), site, []string{"ncn-m003"}, ncn.Image(image.Path, image.Version)))
		require.False(t, hasRunReleaseScripts(cluster))
	})
}

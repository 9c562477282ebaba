package rebuild_test

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// killScenario is a rebuild whose controller is killed at one point after another.
type killScenario struct {
	layout       fakes.Layout
	host         string
	role         lifecycle.Role
	opts         []ncn.Option
	minSteps     int  // guards against a rebuild that offers too few kill points
	hasBuildFlag bool // the site uses a rig.FlagInstaller
	hasDatabase  bool // the node runs a declared service
}

// A rebuild is killed before or after each journal write and each call to the cluster. Once it is
// resumed, it ends in the same state as without the kill, and has erased at most once (I5, I12).
func TestKillEnumeration(t *testing.T) {
	testEveryKillPoint(t, killScenario{
		layout: fakes.Layout{Release: fakes.CSM12, Workers: 2},
		host:   "ncn-w001", role: ncn.Worker, minSteps: 27,
	})
}

// The same holds for the first master, and etcd has one member for each master at the end.
func TestKillEnumerationOfAMaster(t *testing.T) {
	testEveryKillPoint(t, killScenario{
		layout: fakes.Layout{Release: fakes.CSM12, Masters: 3},
		host:   "ncn-m001", role: ncn.Master, minSteps: 31,
	})
}

// The same holds for a storage node, which keeps its OSDs.
func TestKillEnumerationOfAStorageNode(t *testing.T) {
	testEveryKillPoint(t, killScenario{
		layout: fakes.Layout{Release: fakes.CSM12, Masters: 1, Storage: 3},
		host:   "ncn-s001", role: ncn.Storage, minSteps: 22,
	})
}

// The same holds when the OSDs are destroyed: their data is on other nodes by then.
func TestKillEnumerationOfDestroyedOSDs(t *testing.T) {
	testEveryKillPoint(t, killScenario{
		layout: fakes.Layout{Release: fakes.CSM12, Masters: 1, Storage: 4},
		host:   "ncn-s001", role: ncn.Storage, minSteps: 26,
		opts: []ncn.Option{rig.DestroyOSDs()},
	})
}

// The same holds at a site without CSM, whose installer and kubeadm continue while no owner runs.
func TestKillEnumerationOfAKubeadmSite(t *testing.T) {
	sites := map[string]struct{ noBMC, hasBuildFlag bool }{
		"BMC":        {},
		"no BMC":     {noBMC: true},
		"build flag": {hasBuildFlag: true},
	}

	for name, site := range sites {
		for _, role := range []lifecycle.Role{ncn.Worker, ncn.Master} {
			scenario := killScenario{
				layout: fakes.Layout{Kubeadm: true, NoBMC: site.noBMC, Masters: 3, Workers: 2},
				host:   string(role) + "1", role: role, minSteps: 22, hasBuildFlag: site.hasBuildFlag,
			}
			switch {
			case site.hasBuildFlag:
				twin := fakes.NewCluster(t, scenario.layout).Machine(scenario.host) // has the same disk IDs
				scenario.opts = []ncn.Option{ncn.Accept(rig.DataDiskLossID(twin), rig.Reason)}
			case site.noBMC && role == ncn.Master:
				scenario.opts = []ncn.Option{ncn.Accept("restart", rig.Reason)}
			}

			t.Run(fmt.Sprint(name, ", ", role), func(t *testing.T) {
				t.Parallel()
				testEveryKillPoint(t, scenario)
			})
		}
	}
}

// A declared service always ends up running on its restored data.
func TestKillEnumerationWithADeclaredService(t *testing.T) {
	t.Run("kubeadm", func(t *testing.T) {
		t.Parallel()
		testEveryKillPoint(t, killScenario{
			layout: fakes.Layout{Kubeadm: true, Masters: 3, Workers: 2},
			host:   "worker1", role: ncn.Worker, minSteps: 26, hasDatabase: true,
		})
	})

	t.Run("CSM", func(t *testing.T) {
		t.Parallel()
		testEveryKillPoint(t, killScenario{
			layout: fakes.Layout{Release: fakes.CSM12, Workers: 2},
			host:   "ncn-w001", role: ncn.Worker, minSteps: 31, hasDatabase: true,
		})
	})
}

// testEveryKillPoint compares the result of each killed rebuild with that of an undisturbed one.
func testEveryKillPoint(t *testing.T, s killScenario) {
	const never, minPointsPerStep = 0, 6
	undisturbed, want := s.killAndResume(t, never)
	points := undisturbed.Seen
	require.GreaterOrEqual(t, points, minPointsPerStep*s.minSteps)

	stride := rig.KillStride()
	if s.layout.Kubeadm && stride > 1 { // its variants share most steps
		stride = 2*stride + 1
	}

	for at := 1; at <= points; at += stride {
		injector, got := s.killAndResume(t, at)
		if diff := cmp.Diff(want, got); diff != "" {
			t.Fatalf("killed at point %d, %s: the final state differs (-want +got):\n%s", at, injector.Where, diff)
		}
	}
	t.Logf("killed at %d of %d points of %d steps, and resumed", (points+stride-1)/stride, points, s.minSteps)
}

// movedAside matches the new image's data directory, which gets another name in a resumed run.
var movedAside = regexp.MustCompile(`(?m)^file /var/lib/(\.lifecycle-restore-initial-redis|redis\.replaced-).*\n`)

// killAndResume kills the rebuild at the given point, resumes it, and checks the invariants. It
// returns the injector and a description of the node's final state.
func (s killScenario) killAndResume(t *testing.T, at int) (injector *rig.CrashInjector, state string) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, s.layout)
		site, database := s.setUpSite(t, cluster)
		site.NewID = func() string { return "job-1" }
		opts := s.rebuildOptions(t)

		// The first process runs until it is killed.
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		first := cluster.Journal().Process("first")
		injector = &rig.CrashInjector{At: at, OnKill: func() { first.Kill(); cancel() }}
		injector.InstallHooks(cluster)
		site.Journal = first
		err := ncn.Rebuild(ctx, site.Host(s.host), opts...)
		cluster.OnCall(nil, nil)
		cluster.Journal().OnAppend(nil)
		if injector.Dead {
			require.Error(t, err, injector.Where)
		} else {
			require.NoError(t, err)
		}

		// After every third kill, an armed installer runs for a while without an owner.
		if rig.CountCalls(cluster, fakes.InstallerArm, "") > 0 && at%3 == 0 {
			time.Sleep(7 * time.Minute)
		}

		// The second process resumes the job.
		site.Journal = cluster.Journal().Process("second")
		err = rig.NewJobService(site).Execute(t.Context(), "job-1")
		if errors.Is(err, lifecycle.NotFound) { // killed before the job was durable: nothing has happened
			err = ncn.Rebuild(t.Context(), site.Host(s.host), opts...)
		}

		killed := "killed " + injector.Where
		require.NoError(t, err, killed)
		state = cluster.DescribeNodeState(s.host)
		require.Empty(t, cluster.Check(), killed)
		if s.hasDatabase {
			data, err := database.Data()
			require.NoError(t, err, killed)
			require.Equal(t, "orders", data, killed)
			state = movedAside.ReplaceAllString(state, "")
		}
		if s.role == ncn.Master {
			rig.RequireMasters(t, cluster, s.masters()...)
		}
		require.Empty(t, fakeaccess.ClusterOf(cluster).JoinTokens(), killed)
	})
	return injector, state
}

// setUpSite returns the scenario's site, and its database if it has one.
func (s killScenario) setUpSite(t *testing.T, cluster *fakes.Cluster) (*ncn.Site, *fakes.Service) {
	site := cluster.Site()
	if s.layout.Kubeadm {
		site.PollInterval = 20 * time.Second
	}
	if s.hasBuildFlag {
		site.Installer = &rig.FlagInstaller{Cluster: cluster}
	}
	if !s.hasDatabase {
		return site, nil
	}

	site.BackupPaths = map[lifecycle.Role][]string{s.role: {"/var/lib/redis"}}
	site.BackupServices = map[string]string{"redis-server": "/var/lib/redis"}
	database := cluster.Machine(s.host).AddService("redis-server", "/var/lib/redis")
	require.NoError(t, database.SetData("orders"))
	return site, database
}

// rebuildOptions adds the role to s.opts and, on CSM, a new image and a documentation package.
func (s killScenario) rebuildOptions(t *testing.T) []ncn.Option {
	opts := append(slices.Clone(s.opts), s.role)
	if s.layout.Kubeadm {
		return opts
	}

	path := "ncn-images/k8s"
	if s.role == ncn.Storage {
		path = "ncn-images/ceph"
	}
	return append(opts, ncn.Image(path, "0.1.110"), ncn.Spec{Docs: rig.WriteDocsPackage(t)})
}

func (s killScenario) masters() []string {
	if s.layout.Kubeadm {
		return []string{"master1", "master2", "master3"}
	}
	return []string{"ncn-m001", "ncn-m002", "ncn-m003"}
}

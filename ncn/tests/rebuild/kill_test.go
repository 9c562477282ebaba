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

// killedSite is the site of a kill enumeration.
type killedSite struct {
	fakes.Layout
	hasBuildFlag bool // its installer does not ask
	hasDatabase  bool // the node runs a declared service
}

// movedAside matches the new image's data directory, which gets another name in a resumed run.
var movedAside = regexp.MustCompile(`(?m)^file /var/lib/(\.lifecycle-restore-initial-redis|redis\.replaced-).*\n`)

// rebuildKilledAt kills the job of a rebuild at the given point, resumes it, and returns the
// injector and the final state.
func rebuildKilledAt(
	t *testing.T, s killedSite, host string, role lifecycle.Role, at int, opts ...ncn.Option,
) (k *rig.CrashInjector, end string, breaches []fakes.Violation) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, s.Layout)
		site := cluster.Site()
		if s.hasBuildFlag {
			site.Installer = &rig.FlagInstaller{W: cluster}
		}
		var database *fakes.Service
		if s.hasDatabase {
			site.BackupPaths = map[lifecycle.Role][]string{role: {"/var/lib/redis"}}
			site.BackupServices = map[string]string{"redis-server": "/var/lib/redis"}
			database = cluster.Machine(host).AddService("redis-server", "/var/lib/redis")
			require.NoError(t, database.SetData("orders"))
		}
		site.NewID = func() string { return "job-1" }
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		first := cluster.Journal().Process("first")
		k = &rig.CrashInjector{At: at, OnKill: func() { first.Kill(); cancel() }}
		path := "ncn-images/k8s"
		if role == ncn.Storage {
			path = "ncn-images/ceph"
		}
		opts = append(opts, role)
		masters := []string{"master1", "master2", "master3"}
		if s.Kubeadm {
			site.PollInterval = 20 * time.Second
		} else {
			opts = append(opts, ncn.Image(path, "0.1.110"), ncn.Spec{Docs: rig.WriteDocsPackage(t)})
			masters = []string{"ncn-m001", "ncn-m002", "ncn-m003"}
		}

		k.InstallHooks(cluster)
		site.Journal = first
		err := ncn.Rebuild(ctx, site.Host(host), opts...)
		cluster.OnCall(nil, nil)
		cluster.Journal().OnAppend(nil)
		if k.Dead {
			require.Error(t, err, k.Where)
		} else {
			require.NoError(t, err)
		}

		wasArmed := slices.ContainsFunc(cluster.Calls(), func(c fakes.Call) bool { return c.Op == fakes.InstallerArm })
		if wasArmed && at%3 == 0 { // the installer continues, or waits, without an owner
			time.Sleep(7 * time.Minute)
		}
		site.Journal = cluster.Journal().Process("second")
		err = rig.NewJobService(site).Execute(t.Context(), "job-1")
		if errors.Is(err, lifecycle.NotFound) { // killed before the job was durable: nothing has happened
			err = ncn.Rebuild(t.Context(), site.Host(host), opts...)
		}
		require.NoError(t, err, "killed %s", k.Where)
		end, breaches = cluster.DescribeNodeState(host), cluster.Check()
		if s.hasDatabase {
			data, err := database.Data()
			require.NoError(t, err, "killed %s", k.Where)
			require.Equal(t, "orders", data, "killed %s", k.Where)
			end = movedAside.ReplaceAllString(end, "")
		}
		if role == ncn.Master {
			rig.RequireMasters(t, cluster, masters...)
		}
		require.Empty(t, fakeaccess.ClusterOf(cluster).JoinTokens(), "killed %s", k.Where)
	})
	return k, end, breaches
}

// Killed before or after every durable write and every call into the world, and resumed, a rebuild
// ends where the one that was not killed ends, and erases at most once (I5, I12).
func TestKillEnumeration(t *testing.T) {
	testEveryKillPoint(t, 27, fakes.Layout{Release: fakes.CSM12, Workers: 2}, "ncn-w001", ncn.Worker)
}

// The same holds for the first master, and etcd has one member for each master at the end.
func TestKillEnumerationOfAMaster(t *testing.T) {
	testEveryKillPoint(t, 31, fakes.Layout{Release: fakes.CSM12, Masters: 3}, "ncn-m001", ncn.Master)
}

// The same holds for a storage node, which keeps its OSDs.
func TestKillEnumerationOfAStorageNode(t *testing.T) {
	testEveryKillPoint(t, 22, fakes.Layout{Release: fakes.CSM12, Masters: 1, Storage: 3}, "ncn-s001", ncn.Storage)
}

// The same holds when the OSDs are destroyed: their data are on other nodes by then.
func TestKillEnumerationOfDestroyedOSDs(t *testing.T) {
	testEveryKillPoint(t, 26, fakes.Layout{Release: fakes.CSM12, Masters: 1, Storage: 4}, "ncn-s001", ncn.Storage,
		rig.DestroyOSDs())
}

// The same holds at a site without CSM, whose installer and kubeadm continue while no owner runs.
func TestKillEnumerationOfAKubeadmSite(t *testing.T) {
	for name, site := range map[string]killedSite{
		"BMC":        {},
		"no BMC":     {Layout: fakes.Layout{NoBMC: true}},
		"build flag": {hasBuildFlag: true},
	} {
		site.Kubeadm, site.Masters, site.Workers = true, 3, 2
		for _, role := range []lifecycle.Role{ncn.Worker, ncn.Master} {
			var opts []ncn.Option
			switch {
			case site.hasBuildFlag:
				twin := fakes.NewCluster(t, site.Layout).Machine(string(role) + "1")
				opts = append(opts, ncn.Accept(rig.DataDiskOf(twin), rig.Reason))
			case site.NoBMC && role == ncn.Master:
				opts = append(opts, ncn.Accept("restart", rig.Reason))
			}
			t.Run(fmt.Sprint(name, ", ", role), func(t *testing.T) {
				t.Parallel()
				site.testEveryKillPoint(t, 22, string(role)+"1", role, opts...)
			})
		}
	}
}

// A declared service always ends up running on its restored data.
func TestKillEnumerationWithADeclaredService(t *testing.T) {
	t.Run("kubeadm", func(t *testing.T) {
		t.Parallel()
		site := killedSite{Layout: fakes.Layout{Kubeadm: true, Masters: 3, Workers: 2}, hasDatabase: true}
		site.testEveryKillPoint(t, 26, "worker1", ncn.Worker)
	})
	t.Run("CSM", func(t *testing.T) {
		t.Parallel()
		site := killedSite{Layout: fakes.Layout{Release: fakes.CSM12, Workers: 2}, hasDatabase: true}
		site.testEveryKillPoint(t, 31, "ncn-w001", ncn.Worker)
	})
}

func testEveryKillPoint(
	t *testing.T, steps int, layout fakes.Layout, host string, role lifecycle.Role, opts ...ncn.Option,
) {
	killedSite{Layout: layout}.testEveryKillPoint(t, steps, host, role, opts...)
}

func (s killedSite) testEveryKillPoint(t *testing.T, steps int, host string, role lifecycle.Role, opts ...ncn.Option) {
	k, want, breaches := rebuildKilledAt(t, s, host, role, 0, opts...)
	require.Empty(t, breaches)
	points := k.Seen
	require.GreaterOrEqual(t, points, 6*steps)
	stride := rig.KillStride()
	if s.Kubeadm && stride > 1 { // its variants share most steps
		stride = 2*stride + 1
	}
	for at := 1; at <= points; at += stride {
		k, got, breaches := rebuildKilledAt(t, s, host, role, at, opts...)
		require.Empty(t, breaches, "killed %s", k.Where)
		if diff := cmp.Diff(want, got); diff != "" {
			t.Fatalf("killed at point %d, %s: the end differs from the unkilled run's (-want +got):\n%s", at,
				k.Where, diff)
		}
	}
	t.Logf("killed at %d of %d points of %d steps, and resumed", (points+stride-1)/stride, points, steps)
}

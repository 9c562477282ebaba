package compattest_test

import (
	"context"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

const (
	currentVersion = "0.1.0"
	journalsDir    = "testdata/journals"
	jobID          = "stored"
	siteFile       = "/opt/site/settings"
)

var update = flag.Bool("update", false, "rewrite "+journalsDir+"/"+currentVersion)

// scenario is a job, and the point at which its process dies.
type scenario struct {
	layout fakes.Layout
	// The process dies just before it writes the first record of this host, step and type.
	host, step string
	record     journal.RecordType
	setUp      func(t *testing.T, cluster *fakes.Cluster) job.Spec
	verify     func(t *testing.T, cluster *fakes.Cluster)
}

func newScenarios() map[string]scenario {
	masters := fakes.Layout{Release: fakes.CSM12, Masters: 3}
	workers := fakes.Layout{Release: fakes.CSM12, Workers: 2}
	storage := fakes.Layout{Release: fakes.CSM12, Masters: 1, Storage: 3}

	return map[string]scenario{
		"worker-wiped":      newRebuild(workers, "ncn-w001", ncn.Worker, "wipe", journal.RecordResult),
		"master-off":        newRebuild(masters, "ncn-m002", ncn.Master, "etcd-join", journal.RecordResult),
		"storage-installed": newRebuild(storage, "ncn-s002", ncn.Storage, "restore", journal.RecordIntent),
		"stock-installed":   newKubeadmRebuild(),
		"compute-drained":   newComputeUpgrade(),
		"maintenance-begun": newMaintenance(workers),
		"action-begun":      newRebootWithAction(workers),
	}
}

// newRebuild rebuilds a CSM node, and is interrupted before the given record of the step.
func newRebuild(
	layout fakes.Layout, host string, role lifecycle.Role, step string, record journal.RecordType,
) scenario {
	image := &ncn.ImageRef{Path: "ncn-images/k8s", Version: "0.1.110"}
	if role == ncn.Storage {
		image.Path = "ncn-images/ceph"
	}

	return scenario{
		layout: layout, host: host, step: step, record: record,
		setUp: func(t *testing.T, cluster *fakes.Cluster) job.Spec {
			file := fakes.File{Mode: 0o600, Data: []byte("keep"), ModTime: time.Now()}
			require.NoError(t, cluster.Machine(host).PutFile(siteFile, file))
			return ncn.Spec{
				Op: ncn.OpRebuild, Hosts: []string{host}, Role: role, Image: image, Paths: []string{"opt/site"},
			}
		},
		verify: func(t *testing.T, cluster *fakes.Cluster) {
			m := cluster.Machine(host)
			wipes := 0
			for _, call := range cluster.Calls() {
				if call.Name == "ncn.wipe-start" {
					wipes++
				}
			}
			require.Equal(t, 2, m.Generation(), "the node must be installed exactly once")
			if role != ncn.Storage { // a storage node erases itself when it boots
				require.Equal(t, 1, wipes)
			}

			data, err := m.ReadFile(siteFile)
			require.NoError(t, err)
			require.Equal(t, "keep", string(data))

			cmdline, err := m.ReadFile("/proc/cmdline")
			require.NoError(t, err)
			require.Contains(t, string(cmdline), image.Path+"/"+image.Version)
		},
	}
}

// newKubeadmRebuild is interrupted when a kubeadm master is installed, but has not joined yet.
func newKubeadmRebuild() scenario {
	const host = "master2"
	return scenario{
		layout: fakes.Layout{Kubeadm: true, Masters: 3, Workers: 2},
		host:   host, step: "restore", record: journal.RecordIntent,
		setUp: func(t *testing.T, cluster *fakes.Cluster) job.Spec {
			file := fakes.File{Mode: 0o600, Data: []byte("keep"), ModTime: time.Now()}
			require.NoError(t, cluster.Machine(host).PutFile(siteFile, file))
			return ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{host}, Role: ncn.Master, Paths: []string{"opt/site"}}
		},
		verify: func(t *testing.T, cluster *fakes.Cluster) {
			require.Equal(t, 2, cluster.Machine(host).Generation(), "the node must be installed exactly once")
			data, err := cluster.Machine(host).ReadFile(siteFile)
			require.NoError(t, err)
			require.Equal(t, "keep", string(data))
		},
	}
}

// newComputeUpgrade is interrupted when the first node is done, and the second one is drained.
func newComputeUpgrade() scenario {
	layout := fakes.Layout{Compute: 3}
	return scenario{
		layout: layout, host: fakes.New(layout).Compute().Nodes()[1], step: "reboot", record: journal.RecordIntent,
		setUp: func(_ *testing.T, cluster *fakes.Cluster) job.Spec {
			compute := cluster.Compute()
			compute.CreateGroup("to-upgrade", compute.Nodes()...)
			compute.CreateGroup("upgrading")
			compute.CreateGroup("failed")
			compute.CreateBOSTemplate("cos-2.5", "to-upgrade")

			return crus.Spec{
				StartingLabel: "to-upgrade", UpgradingLabel: "upgrading", FailedLabel: "failed",
				UpgradeStepSize: 1, UpgradeTemplateID: "cos-2.5", WorkloadManagerType: "slurm",
			}
		},
		verify: func(t *testing.T, cluster *fakes.Cluster) {
			compute := cluster.Compute()
			require.Empty(t, compute.GroupMembers("failed"))
			require.Empty(t, compute.GroupMembers("upgrading"))
			for _, node := range compute.Nodes() {
				state, _ := compute.SlurmState(node)
				require.Equal(t, "IDLE", state, node)
				require.Equal(t, "cos-2.5", compute.LastBootedImage(node), node)
				require.Equal(t, 1, compute.BootCount(node), node)
			}
		},
	}
}

// newMaintenance is interrupted after the action on the first host, before its result is recorded.
func newMaintenance(layout fakes.Layout) scenario {
	hosts := []string{"ncn-w001", "ncn-w002"}
	return scenario{
		layout: layout, host: hosts[0], step: "action-patch", record: journal.RecordResult,
		setUp: func(t *testing.T, _ *fakes.Cluster) job.Spec {
			var session maintenance.Session
			require.NoError(t, session.Merge([]byte(`{"hosts": [], "state": "MAINTENANCE", "workflow": "default",
				"maintenance_at": "1999-01-01 00:00:00", "metadata": {},
				"actions": [{"plugin": "patch", "type": "host"}]}`)))
			return session
		},
		verify: func(t *testing.T, cluster *fakes.Cluster) {
			for _, host := range hosts {
				data, err := cluster.Machine(host).ReadFile(siteFile)
				require.NoError(t, err)
				require.Equal(t, "patched", string(data), "the action must run exactly once on %s", host)
			}
		},
	}
}

// newRebootWithAction is interrupted like newMaintenance. The job also has a check, and an action
// before its first node.
func newRebootWithAction(layout fakes.Layout) scenario {
	s := newMaintenance(layout)
	s.setUp = func(*testing.T, *fakes.Cluster) job.Spec {
		return ncn.Spec{
			Op: ncn.OpReboot, Hosts: []string{"ncn-w001", "ncn-w002"},
			Actions: []ncn.Use{{Name: "announce"}, {Name: "patch", Params: map[string]any{"level": 2}}},
			Checks:  []ncn.Use{{Name: "patched"}},
		}
	}
	return s
}

// newPatchAction returns an action that appends to a file, so that a second run would show.
func newPatchAction(cluster *fakes.Cluster) ncn.Action {
	steps := func(task ncn.Task) []lifecycle.Step {
		m := cluster.Machine(task.Node.Name)
		return []lifecycle.Step{{
			Effect: lifecycle.OneShot,
			Done: func(context.Context) (bool, error) {
				_, err := m.ReadFile(siteFile)
				return err == nil, nil
			},
			Do: func(context.Context) error {
				data, _ := m.ReadFile(siteFile) // missing at first
				return m.PutFile(siteFile, fakes.File{Mode: 0o600, Data: append(data, "patched"...)})
			},
		}}
	}
	return ncn.Action{Name: "patch", Phase: ncn.Drained, Applies: ncn.OnRequest, Do: ncn.Steps(steps)}
}

func newService(cluster *fakes.Cluster, j journal.Journal, owner string) *job.Service {
	site := cluster.Site()
	site.Journal = j
	if site.Platform.Boot == nil {
		site.Installer = cluster.Netboot(j)
	}

	announce := func(context.Context, ncn.Task) error { return nil }
	site.Actions = []ncn.Action{
		{Name: "announce", Phase: ncn.BeforeJob, Applies: ncn.OnRequest, Do: ncn.Func(announce)},
		newPatchAction(cluster),
	}

	checkPatched := func(_ context.Context, task ncn.Task) error {
		_, err := cluster.Machine(task.Node.Name).ReadFile(siteFile)
		return err
	}
	site.Checks = []ncn.Check{{Name: "patched", Applies: ncn.OnRequest, Run: checkPatched}}

	return job.New(j,
		ncn.Kind(site),
		crus.Kind(crus.Session{Groups: cluster.Groups(), Boot: cluster.BOS(), WLM: cluster.Slurm()}),
		maintenance.Kind(maintenance.Config{Site: site}),
	).With(lifecycle.WithOwner(owner), lifecycle.WithActor("test"))
}

// dyingJournal simulates the death of its process at the scenario's record.
type dyingJournal struct {
	journal.Journal
	at     scenario
	cancel context.CancelFunc
	dead   atomic.Bool
}

func (j *dyingJournal) Append(ctx context.Context, lease journal.Lease, r journal.Record) error {
	if !j.dead.Load() && lease.Target == j.at.host && r.Step == j.at.step && r.Type == j.at.record {
		synctest.Wait() // until all other goroutines block, so that the state is the same in each run
		j.dead.Store(true)
		j.cancel()
	}
	if j.dead.Load() {
		return lifecycle.Unavailable.Errorf("the process was killed")
	}
	return j.Journal.Append(ctx, lease, r)
}

// runUntilKilled returns the cluster and the journal directory that the scenario's process leaves.
func runUntilKilled(t *testing.T, s scenario) (cluster *fakes.Cluster, dir string) {
	cluster = fakes.NewCluster(t, s.layout)
	dir = t.TempDir()
	cluster.SetStoresForChecks(journal.NewDir(dir), nil)
	ctx, cancel := context.WithTimeout(t.Context(), 24*time.Hour)
	defer cancel()
	j := &dyingJournal{Journal: journal.NewDir(dir), at: s, cancel: cancel}

	err := newService(cluster, j, "first").Run(ctx, s.setUp(t, cluster), job.WithID(jobID))

	require.True(t, j.dead.Load(), "the job wrote no %s of step %s on %s: %v", s.record, s.step, s.host, err)
	require.Error(t, err)
	synctest.Wait()
	return cluster, dir
}

func TestStoredJournalsResume(t *testing.T) {
	for name, s := range newScenarios() {
		current := filepath.Join(journalsDir, currentVersion, name+".txtar")
		if *update {
			synctest.Test(t, func(t *testing.T) {
				_, dir := runUntilKilled(t, s)
				require.NoError(t, os.MkdirAll(filepath.Dir(current), 0o755))
				require.NoError(t, os.WriteFile(current, packDir(t, dir), 0o644))
			})
		}

		archives, err := filepath.Glob(filepath.Join(journalsDir, "*", name+".txtar"))
		require.NoError(t, err)
		require.Contains(t, archives, current, "write the journal with -update")

		for _, archive := range archives {
			t.Run(filepath.Base(filepath.Dir(archive))+"/"+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { testResume(t, s, archive) })
			})
		}
	}
}

func testResume(t *testing.T, s scenario, archive string) {
	cluster, fresh := runUntilKilled(t, s)
	stored := unpackDir(t, archive)

	// Decoding ignores unknown keys in a plan's arguments and facts, so resuming alone would miss a
	// renamed key.
	written := collectJSONKeys(t, fresh)
	for key := range collectJSONKeys(t, stored) {
		isOnlyDisplayed := strings.HasSuffix(key, ".steps.help") // optional, and never needed to resume
		if !written[key] && !isOnlyDisplayed {
			t.Errorf("%s has the JSON key %s, which this version does not write", archive, key)
		}
	}

	cluster.SetStoresForChecks(journal.NewDir(stored), nil)
	ctx, cancel := context.WithTimeout(t.Context(), 24*time.Hour)
	defer cancel()
	jobs := newService(cluster, journal.NewDir(stored), "second")

	require.NoError(t, jobs.Execute(ctx, jobID))

	status, err := jobs.Get(ctx, jobID)
	require.NoError(t, err)
	for _, host := range status.Hosts {
		require.Equal(t, job.HostDone, host.State, host.Name)
	}
	s.verify(t, cluster)
	require.Empty(t, cluster.Check())
}

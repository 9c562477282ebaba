//go:build mutant

package mutant_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/mutant"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

const (
	node  = "ncn-w001"
	jobID = "job"
)

// knownBug is one known bug: where it was seen, what it breaks, and a scene in which it does.
type knownBug struct {
	name      string
	source    string
	invariant string
	scene     func(*testing.T, *fakes.Cluster)
}

var knownBugs = []knownBug{
	{
		"record-before-do", "docs-csm ncn-rebuild-master-nodes.sh records INSTALL_DOCS_NEW_MASTER before the copy",
		"I14", runPlainRebuild,
	},
	{"no-readback", "hms-bss loses concurrent updates, and returns 200 to each (CASMTRIAGE-6537)", "I7",
		func(t *testing.T, w *fakes.Cluster) {
			w.Ignore(fakes.BSSPatch.On(node).After(2).Times(2))
			runPlainRebuild(t, w)
		}},
	{"delete-then-set", "docs-csm drain-worker.yaml deletes metal.no-wipe, then sets it", "I7", runPlainRebuild},
	{"drop-finally", "cray-nls: killed between no-wipe=0 and no-wipe=1 leaves a node that erases itself", "I7",
		func(t *testing.T, w *fakes.Cluster) {
			w.Ignore(fakes.PowerSet.On(node).Times(100))
			runPlainRebuild(t, w)
		}},
	{"retry-unknown", "bmclib repeats a failed power cycle by the next protocol, and it is executed twice", "I9",
		func(t *testing.T, w *fakes.Cluster) {
			w.LoseReply(fakes.PowerSet.On(node))
			ctl := power.Fallback(w.Power(), w.Power())
			_ = ctl.Do(fakes.AllowUnsafe(t.Context()), power.BMC{Host: w.Machine(node).BMC()}, power.ActionCycle)
		}},
	{
		"power-done-on-accept", "docs-csm: off, sleep 20, on; an off that the BMC ignored makes on a no-op", "I9",
		runPlainRebuild,
	},
	{"wipe-without-identity", "docs-csm wipes over ssh with StrictHostKeyChecking=no; GitLab 2017: the wrong host",
		"I2", func(t *testing.T, w *fakes.Cluster) {
			w.Misroute(node, "ncn-w002")
			keeper := w.Exec()
			require.NoError(t, keeper.SetHostKeys(t.Context(), lifecycle.Node{Name: node},
				[]string{w.Machine("ncn-w002").PublicHostKey()}))
			runPlainRebuild(t, w)
		}},
	{"check-inside-loop", "ironic-python-agent checks a disk when its turn comes: disk 1 is erased before disk 2 " +
		"is looked at", "I3", func(t *testing.T, w *fakes.Cluster) {
		w.Machine(node).ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
			return append(disks, &blockdev.Device{
				Name: "/dev/sdd", Type: "disk", Size: 1 << 40, Tran: "sas", WWN: "0x9000c500a1b2c3d4", Signature: "xfs",
				Label: "CONLIB",
			})
		})
		onIntent(w, "wipe", func() {
			w.Machine(node).ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
				disks[3].Mount = "/srv"
				return disks
			})
		})
		runPlainRebuild(t, w)
	}},
	{"replan-on-resume", "a wipe that is planned again after a crash chooses other disks (tinkerbell, ironic " +
		"clean steps)", "I3", func(t *testing.T, w *fakes.Cluster) {
		runKilledRebuild(t, w, func(c fakes.Call) bool {
			return c.Op == fakes.StorePut && strings.HasSuffix(c.Detail, "manifest.json")
		}, func() {
			w.Machine(node).ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
				return append(disks, &blockdev.Device{
					Name: "/dev/sdd", Type: "disk", Size: 1 << 40, Tran: "sas", WWN: "0x9000c500a1b2c3d4",
				})
			})
		})
	}},
	{"token-in-journal-only", "argo-workflows#16294 ran a step again that had succeeded; only the engine knew", "I5",
		func(t *testing.T, w *fakes.Cluster) {
			w.Machine(node).ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
				disks[2].Children, disks[2].Signature, disks[2].Label = nil, "xfs", "CONLIB"
				return disks
			})
			runKilledRebuild(t, w, func(c fakes.Call) bool { return c.Name == "ncn.wipe-start" }, func() {})
		}},
	{"no-backup-readback", "velero#3407, GitLab 2017: a backup that is complete by its status, and cannot be restored",
		"I4", func(t *testing.T, w *fakes.Cluster) {
			w.OnCall(nil, func(c fakes.Call) error {
				if c.Op == fakes.StorePut && strings.HasSuffix(c.Detail, "manifest.json") {
					fakeaccess.ClusterOf(w).CorruptObjects("archive")
				}
				return nil
			})
			runPlainRebuild(t, w)
		}},
	{"no-fence", "kured, CEO PR#1663: a controller that was paused past its lease acts when it wakes", "I6",
		func(t *testing.T, w *fakes.Cluster) {
			first, second := w.Journal().Process("first"), w.Journal().Process("second")
			onIntent(w, "power-off", func() {
				w.Journal().OnAppend(nil)
				first.ExpireLeases()
				_ = newJobs(w.Site(), second).Execute(t.Context(), jobID)
			})
			_ = newJobs(w.Site(), first).Run(t.Context(), rebuildSpec(), job.WithID(jobID))
		}},
	{"image-unchecked", "docs-csm set-bss-images-cfs-config.yaml does not look up the image that BSS has already",
		"I16", func(t *testing.T, w *fakes.Cluster) {
			onIntent(w, "drain", func() { w.RemoveBootImage("ncn-images/k8s/0.1.110") })
			runPlainRebuild(t, w)
		}},
	{"disk-by-name", "talos#11288, nixops#1103: the names of disks swap at boot", "I3", runPlainRebuild},
	{"unknown-signature-accepted", "ironic-python-agent: the gfs2 guard reads a column that lsblk was not asked for",
		"I3", func(t *testing.T, w *fakes.Cluster) {
			w.Machine(node).ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
				return append(disks, &blockdev.Device{
					Name: "/dev/sdd", Type: "disk", Size: 1 << 40, Tran: "sas", WWN: "0x9000c500a1b2c3d4",
					Signature: "gfs2",
				})
			})
			runPlainRebuild(t, w)
		}},
	{"old-boot-accepted", "baremetal-operator#1182: the old operating system rejoined the cluster", "I12",
		func(t *testing.T, w *fakes.Cluster) {
			w.OnCall(nil, func(c fakes.Call) error {
				if c.Op == fakes.PowerSet && c.Detail == "off" {
					return bss.DisarmDiskWipe(t.Context(), w.BSS(), w.Machine(node).XName()) // somebody means well
				}
				return nil
			})
			runPlainRebuild(t, w)
		}},
	{"cancel-mid-wipe", "a wipe that is interrupted half-way; argo terminates the pod of the step", "I14",
		func(t *testing.T, w *fakes.Cluster) {
			other := w.Journal().Process("other")
			w.OnCall(nil, func(c fakes.Call) error {
				if c.Name == "ncn.wipe-start" {
					return other.Signal(t.Context(), rollout.RunID(jobID, node),
						journal.Request{Action: journal.ActionCancel, Reason: "in a hurry"})
				}
				return nil
			})
			_ = newJobs(w.Site(), w.Journal()).Run(t.Context(), rebuildSpec(), job.WithID(jobID))
			time.Sleep(time.Hour)
		}},
	{"empty-means-all", "Google's Diskerase: the empty set was taken to mean everything", "I10",
		func(t *testing.T, w *fakes.Cluster) {
			w.RestrictWritesTo()
			site := w.Site()
			hosts, err := site.Hosts(t.Context())
			if err != nil {
				return
			}
			for _, h := range hosts {
				_ = ncn.SetBootParameters(t.Context(), h, ncn.Image("ncn-images/k8s", "0.1.110"))
			}
		}},
	{"uncordon-foreign", "system-upgrade-controller#341, rancher#25946: the controller takes back what the " +
		"administrator did", "I8", func(t *testing.T, w *fakes.Cluster) {
		w.Kubernetes().Cordon(node, "ops")
		runPlainRebuild(t, w)
	}},
	{"delete-for-eviction", "cray-site-init drains by deleting every pod that a disruption budget covers", "I8",
		func(t *testing.T, w *fakes.Cluster) {
			w.Kubernetes().AddBudget(kube.PodDisruptionBudget{Meta: kube.Meta{
				Namespace: "services", Name: "never",
			}, MaxUnavailable: "0",
				Selector: &kube.Selector{MatchLabels: addSingleReplicaPod(w).Labels}})
			_ = ncn.Drain(t.Context(), w.Site().Host(node))
		}},
	{"force-delete-unverified", "kubectl delete --force on a node that is only cut off: two pods of a StatefulSet " +
		"write to one volume", "I9", func(t *testing.T, w *fakes.Cluster) {
		addSingleReplicaPod(w)
		w.Kubernetes().StopKubelet(node)
		time.Sleep(time.Minute)
		_ = ncn.Drain(t.Context(), w.Site().Host(node))
	}},
	{"evict-by-name", "kwok 0.8.0 ends pods by name: one that was made again under the same name is lost", "I2",
		func(t *testing.T, w *fakes.Cluster) {
			db := addSingleReplicaPod(w)
			moved := false
			w.OnCall(func(c fakes.Call) error {
				if c.Op == fakes.KubeEvict && c.Name == db.Ref().String() && !moved {
					moved = true
					w.Kubernetes().RemovePod(db.Ref()) // somebody else is quicker, and it comes back on another node
					time.Sleep(time.Minute)
				}
				return nil
			}, nil)
			_ = ncn.Drain(t.Context(), w.Site().Host(node))
		}},
	{"pods-unchecked", "docs-csm wipes and powers off by separate scripts, which trust that the drain came first",
		"I15", func(t *testing.T, w *fakes.Cluster) {
			_ = ncn.PowerCycle(t.Context(), w.Site().Host(node))
		}},
	{"stale-ready-accepted", "kubectl wait --for=condition=Ready passes for 40 s after a node went down", "I17",
		func(t *testing.T, w *fakes.Cluster) {
			site := w.Site()
			site.Actions = []ncn.Action{newAction("restart", func(ctx context.Context, _ ncn.Task) error {
				return power.Cycle(ctx, w.Power(), power.BMC{Host: w.Machine(node).BMC()})
			})}
			// The tests of goss, the wait for stable pods, the probe pod, or the wait after an
			// action of the phase Drained would hide the bug.
			site.Timeouts.MinReady = time.Nanosecond
			site.Actions[0].Phase = ncn.Booted
			site.Platform.Tests = nil
			_ = ncn.Maintain(t.Context(), site.Host(node), ncn.Waive("new-pods", "test"))
		}},
	{"armed-before-drain", "docs-csm storage.rebuild.yaml sets metal.no-wipe=0 when the drain of the OSDs begins", "I3",
		func(t *testing.T, w *fakes.Cluster) {
			w.OnCall(nil, func(c fakes.Call) error {
				if c.Name == "ncn.ceph-osd" { // somebody boots the node from the network meanwhile
					bmc := power.BMC{Host: w.Machine("ncn-s001").BMC()}
					return errors.Join(power.SetBoot(t.Context(), w.Power(), bmc, power.Boot{Device: power.PXE}),
						power.Cycle(fakes.AllowUnsafe(t.Context()), w.Power(), bmc))
				}
				return nil
			})
			_ = ncn.Rebuild(t.Context(), w.Site().Host("ncn-s001"), ncn.Storage, ncn.Accept(ncn.LossOSDs, "test"))
		}},
	{"unknown-action-dropped", "ncnctl continue erased the nodes without another program's failed step", "I19",
		func(t *testing.T, w *fakes.Cluster) {
			site := w.Site()
			site.Actions = []ncn.Action{newAction("export", failAlways)}
			site.Actions[0].Phase = ncn.BeforeDisruption
			require.Error(t, newJobs(site, w.Journal()).Run(t.Context(), rebuildSpec(), job.WithID(jobID)))
			_ = continueJob(t.Context(), newJobs(w.Site(), w.Journal()), jobID)
		}},
	{"check-dropped-on-continue", "a continued job was planned again without the program's own steps", "I19",
		func(t *testing.T, w *fakes.Cluster) {
			site := w.Site()
			site.Checks = []ncn.Check{{Name: "osds", Before: ncn.NextNode, Run: failAlways}}
			jobs := newJobs(site, w.Journal())
			require.Error(
				t,
				jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: []string{node}}, job.WithID(jobID)),
			)
			_ = continueJob(t.Context(), jobs, jobID)
		}},
	{"unverified-node-returned", "a node that had failed its validation took pods again", "I20",
		func(t *testing.T, w *fakes.Cluster) {
			site := w.Site()
			site.Checks = []ncn.Check{{Name: "links", Run: failAlways}}
			require.Error(t, ncn.Reboot(t.Context(), site.Host(node)))
		}},
	{"uncordon-forgets-action", "a node whose script had failed took pods again", "I20",
		func(t *testing.T, w *fakes.Cluster) {
			site := w.Site()
			site.Actions = []ncn.Action{newAction("firmware", failAlways)}
			require.Error(t, ncn.Maintain(t.Context(), site.Host(node)))
			_ = ncn.Uncordon(t.Context(), w.Site().Host(node))
		}},
	{"new-node-uncordoned", "docs-csm: the Node of a new installation takes pods before its tests", "I20",
		runPlainRebuild},
	{"retry-reinstalls", "a workflow engine repeated a rebuild whose check had failed", "I23",
		func(t *testing.T, w *fakes.Cluster) {
			site := w.Site()
			site.Checks = []ncn.Check{{Name: "alerts", Run: failAlways}}
			for range 2 {
				require.Error(t, ncn.Rebuild(t.Context(), site.Host(node), ncn.Worker, ncn.WithID(jobID)))
			}
		}},
	{"volumes-unlisted", "on real guests, a StatefulSet restarted on an empty directory after a rebuild", "I24",
		func(t *testing.T, w *fakes.Cluster) {
			m := w.Machine(node)
			require.NoError(t, m.AddLocalVolume("db", "/opt/db"))
			require.NoError(t, m.PutFile("/opt/db/table", fakes.File{Mode: 0o600, Data: []byte("rows")}))
			runPlainRebuild(t, w)
		}},
}

func newAction(name string, do ncn.Func) ncn.Action {
	return ncn.Action{Name: name, Phase: ncn.Drained, Applies: ncn.Always, Do: do}
}

func failAlways(context.Context, ncn.Task) error { return lifecycle.Denied.Errorf("no") }

func rebuildSpec() ncn.Spec {
	return ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{node}, Role: ncn.Worker}
}

// newJobs returns the service of a controller that sees the journal as j.
func newJobs(site *ncn.Site, j journal.Journal) *job.Service {
	site.Journal = j
	return job.New(j, ncn.Kind(site))
}

func continueJob(ctx context.Context, jobs *job.Service, id string) error {
	if err := jobs.Continue(ctx, id); err != nil {
		return err
	}
	return jobs.Execute(ctx, id)
}

// addSingleReplicaPod adds a StatefulSet of one pod, on the node, and returns the pod.
func addSingleReplicaPod(w *fakes.Cluster) kube.Pod {
	w.Kubernetes().AddWorkload(memkube.Workload{
		Kind: "StatefulSet", Namespace: "services", Name: "db", Replicas: 1, On: []string{node},
	})
	for _, p := range w.Kubernetes().Pods() {
		if p.Name == "db-0" {
			return p
		}
	}
	return kube.Pod{}
}

// bugsTestedElsewhere lists the bugs whose tests need the internals of their own package, or
// other evidence than a violation.
var bugsTestedElsewhere = map[string]string{
	"fsync-skipped":             "journal.TestMutantFsyncSkipped",
	"torn-tail-accepted":        "journal.TestMutantTornTailAccepted",
	"budget-counts-only-own":    "rollout.TestMutantsOfDecide",
	"percent-before-minimum":    "rollout.TestMutantsOfDecide",
	"window-end-starts":         "rollout.TestMutantsOfDecide",
	"resume-loses-width":        "rollout.TestMutantResumeLosesWidth",
	"edit-unnoticed":            "sim.TestMutantEditUnnoticed",
	"permit-unchecked":          "sim.TestMutantPermitUnchecked",
	"consent-outlasts-service":  "sim.TestMutantsOfLosses",
	"vanished-backup-unnoticed": "sim.TestMutantsOfLosses",
	"host-left-disabled":        "mutant.TestMutantsOfSessions",
	"plug-in-run-twice":         "mutant.TestMutantsOfSessions",
	"no-reservation":            "crowdtest.TestMutants",
	"failed-node-untainted":     "crowdtest.TestMutants",
	"verification-unwatched":    "crowdtest.TestMutants",
	"pending-forgotten":         "crowdtest.TestMutants",
	"reservations-uncounted":    "mutant.TestMutantsOfTheRecord",
	"failed-lock-uncounted":     "mutant.TestMutantsOfTheRecord",
	"mount-unknown":             "vmtest.TestMutants",
	"overlay-unseen":            "vmtest.TestMutants",
	"inactive-group-accepted":   "vmtest.TestMutants",
	"array-stopped-first":       "vmtest.TestMutants",
}

// runPlainRebuild is a rebuild; how it ends does not matter, only what it breaks.
func runPlainRebuild(t *testing.T, w *fakes.Cluster) {
	_ = ncn.Rebuild(t.Context(), w.Site().Host(node), ncn.Worker, ncn.Image("ncn-images/k8s", "0.1.110"))
}

func onIntent(w *fakes.Cluster, step string, f func()) {
	w.Journal().OnAppend(func(before bool, _ journal.Lease, r journal.Record) error {
		if !before && r.Type == journal.RecordIntent && r.Step == step {
			f()
		}
		return nil
	})
}

// runKilledRebuild is a rebuild whose controller dies when the call that f names has had its
// effect, and is resumed.
func runKilledRebuild(t *testing.T, w *fakes.Cluster, f func(fakes.Call) bool, meanwhile func()) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	first := w.Journal().Process("first")
	w.OnCall(nil, func(c fakes.Call) error {
		if f(c) {
			first.Kill()
			cancel()
			return errors.New("killed")
		}
		return nil
	})
	require.Error(t, newJobs(w.Site(), first).Run(ctx, rebuildSpec(), job.WithID(jobID)))
	w.OnCall(nil, nil)
	meanwhile()
	_ = newJobs(w.Site(), w.Journal().Process("second")).Execute(t.Context(), jobID)
}

func (b knownBug) findViolations(t *testing.T, name string) (list []fakes.Violation) {
	mutant.Set(name)
	defer mutant.Set("")
	synctest.Test(t, func(t *testing.T) {
		w := fakes.New(fakes.Layout{Release: fakes.CSM12, Workers: 2, Storage: 4, Erase: 10 * time.Second})
		b.scene(t, w)
		list = w.Check()
	})
	return list
}

// Each known bug is caught by the invariant that its row names; without it the same scene breaks
// nothing.
func TestMuseum(t *testing.T) {
	for _, e := range knownBugs {
		t.Run(e.name, func(t *testing.T) {
			require.Empty(t, e.findViolations(t, ""), "the scene breaks an invariant without the bug")
			found := e.findViolations(t, e.name)
			caught := slices.ContainsFunc(found, func(b fakes.Violation) bool { return b.Invariant == e.invariant })
			require.True(t, caught, "the mutant survived %s; reported: %v", e.invariant, found)
			t.Logf("caught: %v\nsource: %s", found, e.source)
		})
	}
}

// Every bug has a row here, or a test of its own elsewhere, and every row a bug.
func TestEveryBugIsInTheMuseum(t *testing.T) {
	patches, err := filepath.Glob("bugs/*.patch")
	require.NoError(t, err)
	breaks := map[string]string{}
	for _, path := range patches {
		text, err := os.ReadFile(path)
		require.NoError(t, err)
		breaks[strings.TrimSuffix(filepath.Base(path), ".patch")], _, _ = strings.Cut(
			strings.TrimPrefix(string(text), "Breaks "), ":")
	}
	for _, e := range knownBugs {
		require.Equal(t, e.invariant, breaks[e.name], e.name)
		delete(breaks, e.name)
	}
	for name := range bugsTestedElsewhere {
		require.Contains(t, breaks, name)
		delete(breaks, name)
	}
	require.Empty(t, breaks, "bugs without a row")
}

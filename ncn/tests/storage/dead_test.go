package storage_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// backUpStorageNode writes "mine" to a file on ncn-s002, backs the node up, and returns it.
func backUpStorageNode(f *rig.Fixture) *rig.NodeFixture {
	n := rig.NewNodeFixture(f.T, f.Cluster, "ncn-s002")
	n.WriteFile("mine")
	n.MustRunOps(ncn.Backup)
	return n
}

// specWithoutOSDs rebuilds an unreachable storage node, and accepts the loss of its OSDs.
func specWithoutOSDs(n *rig.NodeFixture) ncn.Spec {
	spec := ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Storage, Hosts: []string{n.Name}}
	return spec.WithConsent(rig.ConsentToLosses(n.Name, ncn.LossOSDs)).WithConsent(rig.ConsentToUnreachable(n.Name))
}

func TestDeadStorageNodeWithNewDisksComesBackInAClusterOfThree(t *testing.T) {
	for _, release := range []fakes.Release{fakes.CSM12, fakes.CSM16} {
		for _, isOut := range []bool{false, true} { // Ceph marks OSDs out after ten minutes, if enough are left
			rig.Subtest(t, fmt.Sprint(release, "/out=", isOut), rig.CSM(release), func(t *testing.T, f *rig.Fixture) {
				n := backUpStorageNode(f)
				n.ReplaceDisks()
				if isOut {
					n.RunCeph("osd", "out", "2", "3")
				}

				details, err := rig.ReadPreviewDetails(t.Context(), n.Site, specWithoutOSDs(n))
				require.NoError(t, err)
				require.Empty(t, details.Nodes[0].Refused)
				require.True(t, details.Nodes[0].ReducesRedundancy)

				plans, err := rig.PlanSpec(t.Context(), n.Site, specWithoutOSDs(n))
				require.NoError(t, err)
				_, err = engine.DryRun(t.Context(), plans[0])
				require.NoError(t, err)

				n.Site.Timeouts.Services = 10 * time.Minute // the backfill takes 40 minutes
				require.NoError(t, n.RunOp(ncn.Rebuild, ncn.Unreachable(), rig.DestroyOSDs()))

				n.RequireInService("mine")
				require.Equal(t, "HEALTH_OK\n", cephHealth(n.Cluster))
			})
		}
	}
}

func TestRebuildOnBlankDisksAsksToGiveUpTheOSDs(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
		n := backUpStorageNode(f)
		n.ReplaceDisks()
		before := rig.OSDSignatures(n.Machine)

		require.ErrorContains(t, n.RunOp(ncn.Rebuild, ncn.Unreachable()), "loss ID: osds")
		require.Equal(t, before, rig.OSDSignatures(n.Machine))

		require.NoError(t, n.RunOp(ncn.Rebuild, ncn.Unreachable(), rig.DestroyOSDs()))
		n.RequireInService("mine")
	})
}

func TestOSDsThatRunAreNotGivenUpInAClusterOfThree(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
		n := backUpStorageNode(f)
		n.Machine.SetServiceEnabled("ceph.target", false)
		err := n.RequireRefused(ncn.Rebuild, ncn.Unreachable(), rig.DestroyOSDs())
		require.ErrorIs(t, err, lifecycle.Precondition, "the node responds")

		n.Machine.SetServiceEnabled("ceph.target", true)
		n.Fail(fakes.Exec.On(n.Name).Times(rig.EveryCall), lifecycle.Unavailable)
		err = n.RequireRefused(ncn.Rebuild, ncn.Unreachable(), rig.DestroyOSDs(), ncn.WithID("new"))
		require.ErrorIs(t, err, lifecycle.Precondition, "only sshd is dead")
	})
}

// changedGroupsRunner replaces the first match of a text in Ceph's report of its placement groups,
// while isActive holds.
type changedGroupsRunner struct {
	lifecycle.Runner
	from, to string
	isActive func() bool
}

func (r changedGroupsRunner) Run(ctx context.Context, n lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	out, err := r.Runner.Run(ctx, n, c)
	if c.Name == "ncn.ceph-groups" && r.isActive() {
		out.Stdout = []byte(strings.Replace(string(out.Stdout), r.from, r.to, 1))
	}
	return out, err
}

// undersized is the state of a placement group that has lost one of its three copies.
const undersized = "active+undersized+degraded"

func TestLostOSDsAreKeptWhileCephMayNeedThem(t *testing.T) {
	reportChanges := map[string]struct{ from, to string }{
		"inactive":       {from: undersized, to: "undersized+degraded+peered"},
		"stale":          {from: undersized, to: "stale+active+clean"},
		"recovering":     {from: undersized, to: "active+recovery_wait+undersized+degraded"},
		"inconsistent":   {from: undersized, to: undersized + "+inconsistent"},
		"unfound":        {from: `"num_objects_unfound":0`, to: `"num_objects_unfound":1`},
		"no count":       {from: "num_objects_unfound", to: "other"},
		"one copy":       {from: `"acting":[0,4]`, to: `"acting":[0]`},
		"one other node": {from: `"acting":[0,4]`, to: `"acting":[0,1]`},
		"old report":     {from: `"acting":[0,4]`, to: `"acting":[0,2,4]`},
		"new manager":    {from: `"pg_ready":true`, to: `"pg_ready":false`},
		"no groups":      {from: `"pg_stats":`, to: `"other":`},
		"no JSON":        {from: "{"},
	}

	for name, change := range reportChanges {
		rig.Subtest(t, name, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
			n := backUpStorageNode(f)
			n.ReplaceDisks()
			n.Site.Exec = changedGroupsRunner{
				Runner: n.Site.Exec, from: change.from, to: change.to, isActive: func() bool { return true },
			}

			_, err := rig.PlanSpec(t.Context(), n.Site, specWithoutOSDs(n))

			require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
		})
	}
}

func TestLostOSDsAreCheckedAgainBeforeTheyAreDestroyed(t *testing.T) {
	for after, wantArmStep := range map[string]bool{"boot-device": false, "arm": true} {
		t.Run("a placement group goes down after "+after, func(t *testing.T) {
			rig.Run(t, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
				n := backUpStorageNode(f)
				n.ReplaceDisks()
				before := rig.OSDSignatures(n.Machine)
				hasWritten := func(step string) bool {
					return slices.ContainsFunc(n.Calls(), func(c fakes.Call) bool { return c.By.Step == step })
				}
				n.Site.Exec = changedGroupsRunner{
					Runner:   n.Site.Exec,
					from:     undersized,
					to:       "down",
					isActive: func() bool { return hasWritten(after) },
				}

				err := n.RunOp(ncn.Rebuild, ncn.Unreachable(), rig.DestroyOSDs())

				require.ErrorIs(t, err, lifecycle.Incomplete)
				require.Equal(t, wantArmStep, hasWritten("arm"))
				require.False(t, hasWritten("power-on"))
				require.False(t, rig.IsArmed(t, n.Cluster, n.Name))
				require.Equal(t, before, rig.OSDSignatures(n.Machine))
			})
		})
	}
}

func TestFailedRebuildWithoutOSDsCanBeFinished(t *testing.T) {
	for _, step := range []string{"power-on", "osds-purge", "restore", "ceph-return", "ceph-backfill"} {
		rig.Subtest(t, step, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
			n := backUpStorageNode(f)
			n.ReplaceDisks()
			jobs, id := n.FailJobAt(step, specWithoutOSDs(n))

			err := n.ContinueJob(jobs, id)

			require.NoError(t, err)
			n.RequireInService("mine")
			require.Equal(t, rig.ReinstalledOnce, n.Machine.Generation())
		})
	}

	for _, step := range []string{"osds-purge", "restore"} {
		rig.Subtest(t, "new job after "+step, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
			n := backUpStorageNode(f)
			n.ReplaceDisks()
			n.FailJobAt(step, specWithoutOSDs(n))

			err := n.RunOp(ncn.Rebuild, rig.DestroyOSDs())

			require.NoError(t, err)
			n.RequireInService("mine")
		})
	}
}

// Firmware that finds no OS on disk boots from the network, where an old image may erase the OSDs.
func TestUnreachableStorageNodeOfAnOldImageIsTurnedOnOnlyByForce(t *testing.T) {
	rig.Subtest(t, "old image", rig.CSM(fakes.CSM14), func(t *testing.T, f *rig.Fixture) {
		n := backUpStorageNode(f)

		require.NoError(t, n.RunOp(ncn.PowerCycle), "the node responds")
		require.NoError(t, n.RunOp(ncn.PowerOn), "the node is on already")
		n.LosePower()

		for _, operation := range []rig.Operation{ncn.PowerOn, ncn.Reboot, ncn.PowerCycle} {
			require.ErrorIs(t, n.RequireRefused(operation), ncn.ErrBootRisksOSDs)
		}
		require.ErrorIs(t, n.RequireRefused(ncn.PowerCycle, ncn.Force("it hangs")), ncn.ErrBootRisksOSDs)

		force := ncn.Force("both system disks are present")
		require.ErrorIs(t, ncn.PowerOn(t.Context(), n.Site.Host("ncn-w001"), force), lifecycle.Invalid)

		require.NoError(t, n.RunOp(ncn.PowerOn, force))
		time.Sleep(time.Hour) // until the node is up
		require.NoError(t, n.RunOp(ncn.Unlock))
		n.RequireInService("mine")
	})

	for name, operation := range map[string]rig.Operation{"power on": ncn.PowerOn, "reboot": ncn.Reboot} {
		rig.Subtest(t, "new image, "+name, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
			n := backUpStorageNode(f)
			n.LosePower()

			err := n.RunOp(operation)

			require.NoError(t, err)
		})
	}
}

func TestSecondRebuildKeepsCephFilesThatSurvivedTheFirst(t *testing.T) {
	rebuildUnreachableNode := func(n *rig.NodeFixture) {
		n.LosePower()
		require.NoError(n.T, n.RunOp(ncn.Rebuild, ncn.Unreachable()))
	}
	tests := map[string]struct {
		firstFailsAt string
		finish       func(*rig.NodeFixture)
	}{
		"unreachable before the restore": {firstFailsAt: "restore", finish: rebuildUnreachableNode},
		"unreachable after the restore":  {firstFailsAt: "ceph-return", finish: rebuildUnreachableNode},
		"current files": {firstFailsAt: "restore", finish: func(n *rig.NodeFixture) {
			require.Equal(n.T, ncn.CurrentFiles, n.RequireBackupChoice(ncn.Rebuild)[0])
			n.RequireBackupChoice(ncn.Wipe)
			require.NoError(n.T, n.RunOp(ncn.Rebuild, ncn.FromBackup(ncn.CurrentFiles)))
		}},
		"restore first": {
			firstFailsAt: "restore",
			finish:       func(n *rig.NodeFixture) { n.MustRunOps(ncn.Restore, ncn.Rebuild) },
		},
		"after the restore": {
			firstFailsAt: "ceph-return",
			finish:       func(n *rig.NodeFixture) { n.MustRunOps(ncn.Rebuild) },
		},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
			n := backUpStorageNode(f)
			time.Sleep(time.Hour) // so that the file is newer than the backup
			n.WriteFile("newer")
			n.LosePower()
			n.FailJobAt(tt.firstFailsAt, ncn.Spec{Op: ncn.OpRebuild, Consent: rig.ConsentToUnreachable(n.Name)})

			tt.finish(n)

			n.RequireInService("newer")
		})
	}
}

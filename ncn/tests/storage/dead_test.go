package storage_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// runOnOneOfThree tests ncn-s002, which has a backup, in a cluster of three storage nodes.
func runOnOneOfThree(t *testing.T, release fakes.Release, test func(*testing.T, *rig.NodeFixture)) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Release: release, Masters: 3, Workers: 3, Storage: 3})
		p := rig.NewNodeFixture(t, cluster, "ncn-s002")
		p.WriteFile("mine")
		p.MustRunOps(ncn.Backup)
		test(t, p)
	})
}

func specWithoutOSDs(n *rig.NodeFixture) ncn.Spec {
	node := []string{n.Name}
	return ncn.Spec{
		Op:      ncn.OpRebuild,
		Role:    ncn.Storage,
		Hosts:   node,
		Consent: rig.ConsentToLosses(node[0], ncn.LossOSDs),
	}.
		WithConsent(
			rig.ConsentToUnreachable(node[0]),
		)
}

func rebuildWithoutOSDs(n *rig.NodeFixture) error {
	return n.RunOp(ncn.Rebuild, ncn.Unreachable(), rig.DestroyOSDs())
}

func TestDeadStorageNodeWithNewDisksComesBackInAClusterOfThree(t *testing.T) {
	for _, release := range []fakes.Release{fakes.CSM12, fakes.CSM16} {
		for _, isOut := range []bool{false, true} { // Ceph marks OSDs out after ten minutes, if enough are left
			t.Run(fmt.Sprint(release, "/out=", isOut), func(t *testing.T) {
				runOnOneOfThree(t, release, func(t *testing.T, n *rig.NodeFixture) {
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

					n.Site.Timeouts.Services = 10 * time.Minute // the backfill takes 40
					require.NoError(t, rebuildWithoutOSDs(n))
					n.RequireInService("mine")
					require.Equal(t, "HEALTH_OK\n", cephHealth(n.Cluster))
				})
			})
		}
	}
}

func TestRebuildOnBlankDisksAsksToGiveUpTheOSDs(t *testing.T) {
	runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, n *rig.NodeFixture) {
		n.ReplaceDisks()
		before := rig.ListOSDs(n.Cluster)
		require.ErrorContains(t, n.RunOp(ncn.Rebuild, ncn.Unreachable()), "loss ID: osds")
		require.Equal(t, before, rig.ListOSDs(n.Cluster))
		require.NoError(t, rebuildWithoutOSDs(n))
		n.RequireInService("mine")
	})
}

func TestOSDsThatRunAreNotGivenUpInAClusterOfThree(t *testing.T) {
	runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, n *rig.NodeFixture) {
		n.Machine.SetServiceEnabled("ceph.target", false)
		require.ErrorIs(t, n.RequireRefused(ncn.Rebuild, ncn.Unreachable(), rig.DestroyOSDs()), lifecycle.Precondition,
			"the node responds")
		n.Machine.SetServiceEnabled("ceph.target", true)
		n.Fail(fakes.Exec.On(n.Name).Times(1000), lifecycle.Unavailable)
		require.ErrorIs(t, n.RequireRefused(ncn.Rebuild, ncn.Unreachable(), rig.DestroyOSDs(), ncn.WithID("new")),
			lifecycle.Precondition,
			"only sshd is dead")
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

func changeGroups(n *rig.NodeFixture, from, to string, isActive func() bool) {
	n.Site.Exec = changedGroupsRunner{n.Site.Exec, from, to, isActive}
}

const undersized = "active+undersized+degraded"

func TestLostOSDsAreKeptWhileCephMayNeedThem(t *testing.T) {
	for name, change := range map[string][2]string{
		"inactive":       {undersized, "undersized+degraded+peered"},
		"stale":          {undersized, "stale+active+clean"},
		"recovering":     {undersized, "active+recovery_wait+undersized+degraded"},
		"inconsistent":   {undersized, undersized + "+inconsistent"},
		"unfound":        {`"num_objects_unfound":0`, `"num_objects_unfound":1`},
		"no count":       {"num_objects_unfound", "other"},
		"one copy":       {`"acting":[0,4]`, `"acting":[0]`},
		"one other node": {`"acting":[0,4]`, `"acting":[0,1]`},
		"old report":     {`"acting":[0,4]`, `"acting":[0,2,4]`},
		"new manager":    {`"pg_ready":true`, `"pg_ready":false`},
		"no groups":      {`"pg_stats":`, `"other":`},
		"no JSON":        {"{", ""},
	} {
		t.Run(name, func(t *testing.T) {
			runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, n *rig.NodeFixture) {
				n.ReplaceDisks()
				changeGroups(n, change[0], change[1], func() bool { return true })
				_, err := rig.PlanSpec(t.Context(), n.Site, specWithoutOSDs(n))
				require.Error(t, err)
			})
		})
	}
}

func TestLostOSDsAreCheckedAgainBeforeTheyAreDestroyed(t *testing.T) {
	for _, after := range []string{"boot-device", "arm"} {
		runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, n *rig.NodeFixture) {
			n.ReplaceDisks()
			before := rig.ListOSDs(n.Cluster)
			hasWritten := func(step string) bool {
				return slices.ContainsFunc(n.Calls(), func(c fakes.Call) bool { return c.By.Step == step })
			}
			changeGroups(n, undersized, "down", func() bool { return hasWritten(after) })
			require.ErrorIs(t, rebuildWithoutOSDs(n), lifecycle.Incomplete)
			require.Equal(t, after == "arm", hasWritten("arm"))
			require.False(t, hasWritten("power-on"))
			require.False(t, rig.IsArmed(t, n.Cluster, n.Name))
			require.Equal(t, before, rig.ListOSDs(n.Cluster))
		})
	}
}

func TestFailedRebuildWithoutOSDsCanBeFinished(t *testing.T) {
	for _, step := range []string{"power-on", "osds-purge", "restore", "ceph-return", "ceph-backfill"} {
		t.Run(step, func(t *testing.T) {
			runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, n *rig.NodeFixture) {
				n.ReplaceDisks()
				require.NoError(t, n.ContinueJob(n.FailJobAt(step, specWithoutOSDs(n))))
				n.RequireInService("mine")
				require.Equal(t, 2, n.Machine.Generation())
			})
		})
	}
	for _, step := range []string{"osds-purge", "restore"} {
		t.Run("new job after "+step, func(t *testing.T) {
			runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, n *rig.NodeFixture) {
				n.ReplaceDisks()
				n.FailJobAt(step, specWithoutOSDs(n))
				require.NoError(t, n.RunOp(ncn.Rebuild, rig.DestroyOSDs()))
				n.RequireInService("mine")
			})
		})
	}
}

// Firmware that finds no system tries the network.
func TestUnreachableStorageNodeOfAnOldImageIsTurnedOnOnlyByForce(t *testing.T) {
	runOnOneOfThree(t, fakes.CSM14, func(t *testing.T, n *rig.NodeFixture) {
		require.NoError(t, n.RunOp(ncn.PowerCycle), "the node responds")
		require.NoError(t, n.RunOp(ncn.PowerOn), "the node is on already")
		n.CrashNode()
		for _, v := range []rig.Operation{ncn.PowerOn, ncn.Reboot, ncn.PowerCycle} {
			require.ErrorIs(t, n.RequireRefused(v), ncn.ErrBootRisksOSDs)
		}
		require.ErrorIs(t, n.RequireRefused(ncn.PowerCycle, ncn.Force("it hangs")), ncn.ErrBootRisksOSDs)

		force := ncn.Force("both system disks are present")
		require.ErrorIs(t, ncn.PowerOn(t.Context(), n.Site.Host("ncn-w001"), force), lifecycle.Invalid)
		require.NoError(t, n.RunOp(ncn.PowerOn, force))
		time.Sleep(time.Hour)
		require.NoError(t, n.RunOp(ncn.Unlock))
		n.RequireInService("mine")
	})
	for _, v := range []rig.Operation{ncn.PowerOn, ncn.Reboot} {
		runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, n *rig.NodeFixture) {
			n.CrashNode()
			require.NoError(t, n.RunOp(v))
		})
	}
}

func TestSecondRebuildKeepsCephFilesThatSurvivedTheFirst(t *testing.T) {
	rebuildUnreachableNode := func(n *rig.NodeFixture) {
		n.CrashNode()
		require.NoError(n.T, n.RunOp(ncn.Rebuild, ncn.Unreachable()))
	}
	for name, c := range map[string]struct {
		firstFailsAt string
		goOn         func(*rig.NodeFixture)
	}{
		"unreachable before the restore": {"restore", rebuildUnreachableNode},
		"unreachable after the restore":  {"ceph-return", rebuildUnreachableNode},
		"current files": {"restore", func(n *rig.NodeFixture) {
			require.Equal(n.T, ncn.CurrentFiles, n.RequireBackupChoice(ncn.Rebuild)[0])
			n.RequireBackupChoice(ncn.Wipe)
			require.NoError(n.T, n.RunOp(ncn.Rebuild, ncn.FromBackup(ncn.CurrentFiles)))
		}},
		"restore first":     {"restore", func(n *rig.NodeFixture) { n.MustRunOps(ncn.Restore, ncn.Rebuild) }},
		"after the restore": {"ceph-return", func(n *rig.NodeFixture) { n.MustRunOps(ncn.Rebuild) }},
	} {
		t.Run(name, func(t *testing.T) {
			runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, n *rig.NodeFixture) {
				time.Sleep(time.Hour)
				n.WriteFile("newer")
				n.CrashNode()
				n.FailJobAt(c.firstFailsAt, ncn.Spec{Op: ncn.OpRebuild, Consent: rig.ConsentToUnreachable(n.Name)})
				c.goOn(n)
				n.RequireInService("newer")
			})
		})
	}
}

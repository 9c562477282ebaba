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
		w := fakes.NewCluster(t, fakes.Layout{Release: release, Masters: 3, Workers: 3, Storage: 3})
		p := rig.NewNodeFixture(t, w, "ncn-s002")
		p.WriteFile("mine")
		p.MustRunOps(ncn.Backup)
		test(t, p)
	})
}

func specWithoutOSDs(p *rig.NodeFixture) ncn.Spec {
	node := []string{p.Name}
	return ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Storage, Hosts: node, Consent: rig.Accepting(node[0], ncn.LossOSDs)}.
		WithConsent(rig.Unreachable(node[0]))
}

func rebuildWithoutOSDs(p *rig.NodeFixture) error {
	return p.RunOp(ncn.Rebuild, ncn.Unreachable(), rig.DestroyOSDs())
}

func TestDeadStorageNodeWithNewDisksComesBackInAClusterOfThree(t *testing.T) {
	for _, release := range []fakes.Release{fakes.CSM12, fakes.CSM16} {
		for _, isOut := range []bool{false, true} { // Ceph marks OSDs out after ten minutes, if enough are left
			t.Run(fmt.Sprint(release, "/out=", isOut), func(t *testing.T) {
				runOnOneOfThree(t, release, func(t *testing.T, p *rig.NodeFixture) {
					p.ReplaceDisks()
					if isOut {
						p.RunCeph("osd", "out", "2", "3")
					}
					details, err := rig.ReadPreviewDetails(t.Context(), p.Site, specWithoutOSDs(p))
					require.NoError(t, err)
					require.Empty(t, details.Nodes[0].Refused)
					require.True(t, details.Nodes[0].ReducesRedundancy)
					plans, err := rig.PlanSpec(t.Context(), p.Site, specWithoutOSDs(p))
					require.NoError(t, err)
					_, err = engine.DryRun(t.Context(), plans[0])
					require.NoError(t, err)

					p.Site.Timeouts.Services = 10 * time.Minute // the backfill takes 40
					require.NoError(t, rebuildWithoutOSDs(p))
					p.RequireInService("mine")
					require.Equal(t, "HEALTH_OK\n", cephHealth(p.Cluster))
				})
			})
		}
	}
}

func TestRebuildOnBlankDisksAsksToGiveUpTheOSDs(t *testing.T) {
	runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, p *rig.NodeFixture) {
		p.ReplaceDisks()
		before := rig.ListOSDs(p.Cluster)
		require.ErrorContains(t, p.RunOp(ncn.Rebuild, ncn.Unreachable()), "loss ID: osds")
		require.Equal(t, before, rig.ListOSDs(p.Cluster))
		require.NoError(t, rebuildWithoutOSDs(p))
		p.RequireInService("mine")
	})
}

func TestOSDsThatRunAreNotGivenUpInAClusterOfThree(t *testing.T) {
	runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, p *rig.NodeFixture) {
		p.Machine.SetServiceEnabled("ceph.target", false)
		require.ErrorIs(t, p.RequireRefused(ncn.Rebuild, ncn.Unreachable(), rig.DestroyOSDs()), lifecycle.Precondition,
			"the node responds")
		p.Machine.SetServiceEnabled("ceph.target", true)
		p.Fail(fakes.Exec.On(p.Name).Times(1000), lifecycle.Unavailable)
		require.ErrorIs(t, p.RequireRefused(ncn.Rebuild, ncn.Unreachable(), rig.DestroyOSDs(), ncn.WithID("new")),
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

func changeGroups(p *rig.NodeFixture, from, to string, isActive func() bool) {
	p.Site.Exec = changedGroupsRunner{p.Site.Exec, from, to, isActive}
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
			runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, p *rig.NodeFixture) {
				p.ReplaceDisks()
				changeGroups(p, change[0], change[1], func() bool { return true })
				_, err := rig.PlanSpec(t.Context(), p.Site, specWithoutOSDs(p))
				require.Error(t, err)
			})
		})
	}
}

func TestLostOSDsAreCheckedAgainBeforeTheyAreDestroyed(t *testing.T) {
	for _, after := range []string{"boot-device", "arm"} {
		runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, p *rig.NodeFixture) {
			p.ReplaceDisks()
			before := rig.ListOSDs(p.Cluster)
			hasWritten := func(step string) bool {
				return slices.ContainsFunc(p.Calls(), func(c fakes.Call) bool { return c.By.Step == step })
			}
			changeGroups(p, undersized, "down", func() bool { return hasWritten(after) })
			require.ErrorIs(t, rebuildWithoutOSDs(p), lifecycle.Incomplete)
			require.Equal(t, after == "arm", hasWritten("arm"))
			require.False(t, hasWritten("power-on"))
			require.False(t, rig.IsArmed(t, p.Cluster, p.Name))
			require.Equal(t, before, rig.ListOSDs(p.Cluster))
		})
	}
}

func TestFailedRebuildWithoutOSDsCanBeFinished(t *testing.T) {
	for _, step := range []string{"power-on", "osds-purge", "restore", "ceph-return", "ceph-backfill"} {
		t.Run(step, func(t *testing.T) {
			runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, p *rig.NodeFixture) {
				p.ReplaceDisks()
				require.NoError(t, p.ContinueJob(p.FailJobAt(step, specWithoutOSDs(p))))
				p.RequireInService("mine")
				require.Equal(t, 2, p.Machine.Generation())
			})
		})
	}
	for _, step := range []string{"osds-purge", "restore"} {
		t.Run("new job after "+step, func(t *testing.T) {
			runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, p *rig.NodeFixture) {
				p.ReplaceDisks()
				p.FailJobAt(step, specWithoutOSDs(p))
				require.NoError(t, p.RunOp(ncn.Rebuild, rig.DestroyOSDs()))
				p.RequireInService("mine")
			})
		})
	}
}

// Firmware that finds no system tries the network.
func TestUnreachableStorageNodeOfAnOldImageIsTurnedOnOnlyByForce(t *testing.T) {
	runOnOneOfThree(t, fakes.CSM14, func(t *testing.T, p *rig.NodeFixture) {
		require.NoError(t, p.RunOp(ncn.PowerCycle), "the node responds")
		require.NoError(t, p.RunOp(ncn.PowerOn), "the node is on already")
		p.CrashNode()
		for _, v := range []rig.Operation{ncn.PowerOn, ncn.Reboot, ncn.PowerCycle} {
			require.ErrorIs(t, p.RequireRefused(v), ncn.ErrBootRisksOSDs)
		}
		require.ErrorIs(t, p.RequireRefused(ncn.PowerCycle, ncn.Force("it hangs")), ncn.ErrBootRisksOSDs)

		force := ncn.Force("both system disks are present")
		require.ErrorIs(t, ncn.PowerOn(t.Context(), p.Site.Host("ncn-w001"), force), lifecycle.Invalid)
		require.NoError(t, p.RunOp(ncn.PowerOn, force))
		time.Sleep(time.Hour)
		require.NoError(t, p.RunOp(ncn.Unlock))
		p.RequireInService("mine")
	})
	for _, v := range []rig.Operation{ncn.PowerOn, ncn.Reboot} {
		runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, p *rig.NodeFixture) {
			p.CrashNode()
			require.NoError(t, p.RunOp(v))
		})
	}
}

func TestSecondRebuildKeepsCephFilesThatSurvivedTheFirst(t *testing.T) {
	rebuildUnreachableNode := func(p *rig.NodeFixture) {
		p.CrashNode()
		require.NoError(p.T, p.RunOp(ncn.Rebuild, ncn.Unreachable()))
	}
	for name, c := range map[string]struct {
		firstFailsAt string
		goOn         func(*rig.NodeFixture)
	}{
		"unreachable before the restore": {"restore", rebuildUnreachableNode},
		"unreachable after the restore":  {"ceph-return", rebuildUnreachableNode},
		"current files": {"restore", func(p *rig.NodeFixture) {
			require.Equal(p.T, ncn.CurrentFiles, p.RequireBackupChoice(ncn.Rebuild)[0])
			p.RequireBackupChoice(ncn.Wipe)
			require.NoError(p.T, p.RunOp(ncn.Rebuild, ncn.FromBackup(ncn.CurrentFiles)))
		}},
		"restore first":     {"restore", func(p *rig.NodeFixture) { p.MustRunOps(ncn.Restore, ncn.Rebuild) }},
		"after the restore": {"ceph-return", func(p *rig.NodeFixture) { p.MustRunOps(ncn.Rebuild) }},
	} {
		t.Run(name, func(t *testing.T) {
			runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, p *rig.NodeFixture) {
				time.Sleep(time.Hour)
				p.WriteFile("newer")
				p.CrashNode()
				p.FailJobAt(c.firstFailsAt, ncn.Spec{Op: ncn.OpRebuild, Consent: rig.Unreachable(p.Name)})
				c.goOn(p)
				p.RequireInService("newer")
			})
		})
	}
}

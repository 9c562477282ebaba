package ncn_test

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
	"github.com/ncnkit/lifecycle/ncn"
)

// runOnOneOfThree tests ncn-s002, which has a backup, in a cluster of three storage nodes.
func runOnOneOfThree(t *testing.T, release fakes.Release, test func(*testing.T, *nodeFixture)) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.New(fakes.Layout{Release: release, Masters: 3, Workers: 3, Storage: 3})
		p := &nodeFixture{w, t, w.Site(), "ncn-s002", w.Machine("ncn-s002")}
		p.writeFile("mine")
		p.mustRunVerbs(ncn.Backup)
		test(t, p)
	})
}

func (p *nodeFixture) specWithoutOSDs() ncn.Spec {
	node := []string{p.name}
	return ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Storage, Hosts: node, Consent: accepting(node[0], ncn.LossOSDs)}.
		WithConsent(unreachable(node[0]))
}

func (p *nodeFixture) rebuildWithoutOSDs() error {
	return p.runVerb(ncn.Rebuild, ncn.Unreachable(), destroyOSDs())
}

func TestDeadStorageNodeWithNewDisksComesBackInAClusterOfThree(t *testing.T) {
	for _, release := range []fakes.Release{fakes.CSM12, fakes.CSM16} {
		for _, isOut := range []bool{false, true} { // Ceph marks OSDs out after ten minutes, if enough are left
			t.Run(fmt.Sprint(release, "/out=", isOut), func(t *testing.T) {
				runOnOneOfThree(t, release, func(t *testing.T, p *nodeFixture) {
					p.replaceDisks()
					if isOut {
						p.RunCeph("osd", "out", "2", "3")
					}
					forecast, err := readForecast(t.Context(), p.site, p.specWithoutOSDs())
					require.NoError(t, err)
					require.Empty(t, forecast.Nodes[0].Refused)
					require.True(t, forecast.Nodes[0].ReducesRedundancy)
					plans, err := p.site.Plan(t.Context(), p.specWithoutOSDs())
					require.NoError(t, err)
					_, err = engine.DryRun(t.Context(), plans[0])
					require.NoError(t, err)

					p.site.Timeouts.Services = 10 * time.Minute // the backfill takes 40
					require.NoError(t, p.rebuildWithoutOSDs())
					p.requireInService("mine")
					require.Equal(t, "HEALTH_OK\n", cephHealth(p.Cluster))
				})
			})
		}
	}
}

func TestRebuildOnBlankDisksAsksToGiveUpTheOSDs(t *testing.T) {
	runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, p *nodeFixture) {
		p.replaceDisks()
		before := listOSDs(p.Cluster)
		require.ErrorContains(t, p.runVerb(ncn.Rebuild, ncn.Unreachable()), "accept: osds")
		require.Equal(t, before, listOSDs(p.Cluster))
		require.NoError(t, p.rebuildWithoutOSDs())
		p.requireInService("mine")
	})
}

func TestOSDsThatRunAreNotGivenUpInAClusterOfThree(t *testing.T) {
	runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, p *nodeFixture) {
		p.machine.SetServiceEnabled("ceph.target", false)
		require.ErrorIs(t, p.requireRefused(ncn.Rebuild, ncn.Unreachable(), destroyOSDs()), lifecycle.Precondition,
			"the node answers")
		p.machine.SetServiceEnabled("ceph.target", true)
		p.Fail(fakes.Exec.On(p.name).Times(1000), lifecycle.Unavailable)
		require.ErrorIs(t, p.requireRefused(ncn.Rebuild, ncn.Unreachable(), destroyOSDs(), ncn.WithID("new")),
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

func (p *nodeFixture) changeGroups(from, to string, isActive func() bool) {
	p.site.Exec = changedGroupsRunner{p.site.Exec, from, to, isActive}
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
			runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, p *nodeFixture) {
				p.replaceDisks()
				p.changeGroups(change[0], change[1], func() bool { return true })
				_, err := p.site.Plan(t.Context(), p.specWithoutOSDs())
				require.Error(t, err)
			})
		})
	}
}

func TestLostOSDsAreCheckedAgainBeforeTheyAreDestroyed(t *testing.T) {
	for _, after := range []string{"boot-device", "arm"} {
		runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, p *nodeFixture) {
			p.replaceDisks()
			before := listOSDs(p.Cluster)
			hasWritten := func(step string) bool {
				return slices.ContainsFunc(p.Calls(), func(c fakes.Call) bool { return c.By.Step == step })
			}
			p.changeGroups(undersized, "down", func() bool { return hasWritten(after) })
			require.ErrorIs(t, p.rebuildWithoutOSDs(), lifecycle.Incomplete)
			require.Equal(t, after == "arm", hasWritten("arm"))
			require.False(t, hasWritten("power-on"))
			require.False(t, isArmed(t, p.Cluster, p.name))
			require.Equal(t, before, listOSDs(p.Cluster))
		})
	}
}

func TestFailedRebuildWithoutOSDsCanBeFinished(t *testing.T) {
	for _, step := range []string{"power-on", "osds-purge", "restore", "ceph-return", "ceph-backfill"} {
		t.Run(step, func(t *testing.T) {
			runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, p *nodeFixture) {
				p.replaceDisks()
				require.NoError(t, p.continueJob(p.failJobAt(step, p.specWithoutOSDs())))
				p.requireInService("mine")
				require.Equal(t, 2, p.machine.Generation())
			})
		})
	}
	for _, step := range []string{"osds-purge", "restore"} {
		t.Run("new job after "+step, func(t *testing.T) {
			runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, p *nodeFixture) {
				p.replaceDisks()
				p.failJobAt(step, p.specWithoutOSDs())
				require.NoError(t, p.runVerb(ncn.Rebuild, destroyOSDs()))
				p.requireInService("mine")
			})
		})
	}
}

// Firmware that finds no system tries the network.
func TestSilentStorageNodeOfAnOldImageIsTurnedOnOnlyByForce(t *testing.T) {
	runOnOneOfThree(t, fakes.CSM14, func(t *testing.T, p *nodeFixture) {
		require.NoError(t, p.runVerb(ncn.PowerCycle), "the node answers")
		require.NoError(t, p.runVerb(ncn.PowerOn), "the node is on already")
		p.crashNode()
		for _, v := range []verb{ncn.PowerOn, ncn.Reboot, ncn.PowerCycle} {
			require.ErrorIs(t, p.requireRefused(v), ncn.ErrBootRisksOSDs)
		}
		require.ErrorIs(t, p.requireRefused(ncn.PowerCycle, ncn.Force("it hangs")), ncn.ErrBootRisksOSDs)

		force := ncn.Force("both system disks are present")
		require.ErrorIs(t, ncn.PowerOn(t.Context(), p.site.Host("ncn-w001"), force), lifecycle.Invalid)
		require.NoError(t, p.runVerb(ncn.PowerOn, force))
		time.Sleep(time.Hour)
		require.NoError(t, p.runVerb(ncn.Release))
		p.requireInService("mine")
	})
	for _, v := range []verb{ncn.PowerOn, ncn.Reboot} {
		runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, p *nodeFixture) {
			p.crashNode()
			require.NoError(t, p.runVerb(v))
		})
	}
}

func TestSecondRebuildKeepsCephFilesThatSurvivedTheFirst(t *testing.T) {
	rebuildSilentNode := func(p *nodeFixture) {
		p.crashNode()
		require.NoError(p.t, p.runVerb(ncn.Rebuild, ncn.Unreachable()))
	}
	for name, c := range map[string]struct {
		firstFailsAt string
		goOn         func(*nodeFixture)
	}{
		"silent before the restore": {"restore", rebuildSilentNode},
		"silent after the restore":  {"ceph-return", rebuildSilentNode},
		"current files": {"restore", func(p *nodeFixture) {
			require.Equal(p.t, ncn.CurrentFiles, p.requireBackupChoice(ncn.Rebuild)[0])
			p.requireBackupChoice(ncn.Wipe)
			require.NoError(p.t, p.runVerb(ncn.Rebuild, ncn.FromBackup(ncn.CurrentFiles)))
		}},
		"restore first":     {"restore", func(p *nodeFixture) { p.mustRunVerbs(ncn.Restore, ncn.Rebuild) }},
		"after the restore": {"ceph-return", func(p *nodeFixture) { p.mustRunVerbs(ncn.Rebuild) }},
	} {
		t.Run(name, func(t *testing.T) {
			runOnOneOfThree(t, fakes.CSM16, func(t *testing.T, p *nodeFixture) {
				time.Sleep(time.Hour)
				p.writeFile("newer")
				p.crashNode()
				p.failJobAt(c.firstFailsAt, ncn.Spec{Op: ncn.OpRebuild, Consent: unreachable(p.name)})
				c.goOn(p)
				p.requireInService("newer")
			})
		})
	}
}

package crus_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
)

// TestKnownDefectsOfOriginalCRUS has one case for each known defect of the original CRUS, which
// shows that this one does not have it. Defects 10 and 16 concern messages: see the server's tests.
func TestKnownDefectsOfOriginalCRUS(t *testing.T) {
	tests := map[string]func(*testing.T, *scenario){
		"01 waits for ever for a job or a boot": func(t *testing.T, sc *scenario) {
			sc.RunJobs(sc.nodes[0], 1000*time.Hour)
			sc.SetBootFault(sc.nodes[1], memcompute.NeverRegisters)
			sc.session.DrainTimeout = time.Hour

			requireFailed(t, sc.runSession(), sc.nodes[0], sc.nodes[1])

			requireUpgraded(t, sc.Admin, sc.nodes[0], sc.nodes[1])
			state, _ := sc.SlurmState(sc.nodes[0])
			require.Equal(t, "ALLOCATED", state, "the job continues, and the node is in service")
			state, reason := sc.SlurmState(sc.nodes[1])
			require.Contains(t, state, "+FAIL")
			require.Contains(t, reason, "upgrading-time-out-wlm-waiting")
		},
		"02 fails healthy nodes with a broken one": func(t *testing.T, sc *scenario) {
			sc.SetBootFault(sc.nodes[0], memcompute.NeverBoots)
			sc.SetBootFault(sc.nodes[1], memcompute.NotConfigured)
			sc.DisableInHSM(sc.nodes[5])

			requireFailed(t, sc.runSession(), sc.nodes[0], sc.nodes[1], sc.nodes[5])

			requireUpgraded(t, sc.Admin, sc.nodes[0], sc.nodes[1], sc.nodes[5])
			_, reason := sc.SlurmState(sc.nodes[1])
			require.Contains(t, reason, "upgrading-boot-session-failed")
		},
		"03 continues however many nodes fail": func(t *testing.T, sc *scenario) {
			sc.SetBootFault(sc.nodes[0], memcompute.NeverBoots)
			sc.session.MaxFailed = 1

			err := sc.runSession()

			require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
			require.ErrorContains(t, err, sc.nodes[0])
			require.Equal(t, 1, sc.BootSessionCount(), "the other steps did not begin")
		},
		"04 a slow node holds its whole step": func(t *testing.T, sc *scenario) {
			sc.RunJobs(sc.nodes[0], 3*time.Hour)
			sc.session.Order = crus.OrderAsFree
			start := time.Now()

			require.NoError(t, sc.runSession())

			require.Empty(t, sc.KilledJobs())
			require.LessOrEqual(t, sc.PeakDrainedNodes(), 4+1, "four boot, and one drains")
			require.Less(t, time.Since(start), 3*time.Hour+15*time.Minute, "the others were upgraded meanwhile")
		},
		"05 takes a node that never rebooted for upgraded": func(t *testing.T, sc *scenario) {
			sc.SetBootFault(sc.nodes[2], memcompute.IgnoresReboot)

			requireFailed(t, sc.runSession(), sc.nodes[2])

			requireUpgraded(t, sc.Admin, sc.nodes[2])
		},
		"06 stumbles over a node that is in the group": func(t *testing.T, sc *scenario) {
			sc.cluster.LoseReply(fakes.Match{Op: fakes.GroupChange, Count: 7})

			require.NoError(t, sc.runSession())

			requireUpgraded(t, sc.Admin)
		},
		"07 boots twice when a response is lost": func(t *testing.T, sc *scenario) {
			sc.cluster.LoseReply(fakes.Match{Op: fakes.BOSStart, Count: 3})

			require.NoError(t, sc.runSession())

			requireUpgraded(t, sc.Admin)
			require.Equal(t, 3, sc.BootSessionCount())
		},
		"08 floods the workload manager": func(t *testing.T, sc *scenario) {
			require.NoError(t, sc.runSession())

			updates := 0
			for _, call := range sc.cluster.Calls() {
				if call.Op == fakes.SlurmUpdate {
					updates++
				}
			}
			require.Equal(t, 2*3, updates, "each step drains once and resumes once")
		},
		"09 two controllers run one session": func(t *testing.T, sc *scenario) {
			sc.session.ID = "5d1f7e0a-3c42-4b8e-9a67-2e81c0d4f5b3"

			second := make(chan error)
			go func() {
				time.Sleep(5 * time.Minute) // until the session is under way
				second <- sc.runSession()
			}()
			first := make(chan error)
			go func() { first <- sc.runSession() }()

			require.NoError(t, <-second, "it waits for the first")
			require.NoError(t, <-first)
			requireUpgraded(t, sc.Admin)
			require.Equal(t, 3, sc.BootSessionCount())
		},
		"11 an unknown node stops every session": func(t *testing.T, sc *scenario) {
			sc.CreateGroup("to-upgrade", append(sc.nodes, "x9c0s0b0n0")...)

			err := sc.runSession()

			require.ErrorAs(t, err, &crus.FieldErrors{})
			require.ErrorContains(t, err, "x9c0s0b0n0")
			require.Empty(t, sc.cluster.Calls())
		},
		"12 brings a deleted session back": func(t *testing.T, sc *scenario) {
			server := startServerProcess(t.Context(), sc.cluster, "p")
			defer server.kill()
			id, err := server.jobs.Submit(t.Context(), spec)
			require.NoError(t, err)
			time.Sleep(time.Minute) // until the session is under way

			err = server.jobs.Delete(t.Context(), id, "not needed")
			require.NoError(t, err)

			for range 10 {
				time.Sleep(time.Hour)
				_, err = server.jobs.Get(t.Context(), id)
				require.ErrorIs(t, err, lifecycle.NotFound)
			}
		},
		"13 undoes an administrator's drain": func(t *testing.T, sc *scenario) {
			sc.Drain(sc.nodes[3], "DIMM 4 is being replaced")
			sc.SetDownInSlurm(sc.nodes[4], "ticket 4711")

			require.NoError(t, sc.runSession())

			state, reason := sc.SlurmState(sc.nodes[3])
			require.Contains(t, state, "+DRAIN")
			require.Contains(t, reason, "DIMM 4")
			for _, node := range sc.nodes {
				require.Equal(t, "cos-2.5", sc.LastBootedImage(node),
					"nodes that are drained or down are upgraded like others")
			}
			require.Empty(t, sc.GroupMembers("failed"))
		},
		"14 empties the failed group, which another session may use": func(t *testing.T, sc *scenario) {
			sc.CreateGroup("failed", sc.nodes[0])

			err := sc.runSession()

			require.ErrorContains(t, err, "failed_label: the group failed has nodes: empty it")
			require.Equal(t, sc.nodes[:1], sc.GroupMembers("failed"))
		},
		"15 does not say which node failed": func(t *testing.T, sc *scenario) {
			sc.SetBootFault(sc.nodes[5], memcompute.NeverBoots)

			requireFailed(t, sc.runSession(), sc.nodes[5])
		},
		"17 counts as alive while its process hangs": func(t *testing.T, sc *scenario) {
			hangs := startServerProcess(t.Context(), sc.cluster, "hangs")
			id, err := hangs.jobs.Submit(t.Context(), spec)
			require.NoError(t, err)
			time.Sleep(5 * time.Minute) // until the session is under way

			hangs.kill()
			other := startServerProcess(t.Context(), sc.cluster, "other")
			defer other.kill()
			time.Sleep(3 * time.Hour) // until the session has ended

			got, err := other.jobs.Get(t.Context(), id)
			require.NoError(t, err)
			require.Equal(t, lifecycle.StateDone, got.State)
			requireUpgraded(t, sc.Admin)
			require.Equal(t, 3, sc.BootSessionCount())
		},
	}

	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, _ := newTestCluster(t, 10)
				test(t, newScenario(t, cluster, newTestSession(cluster)))
			})
		})
	}
}

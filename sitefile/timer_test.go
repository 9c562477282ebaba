package sitefile_test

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
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

// reportedTimer has no directory for its journal, like a site with etcd. One worker needs a reboot.
type reportedTimer struct {
	*fakes.Cluster
	t    *testing.T
	site *sitefile.Site
	spec ncn.Spec
}

// withReportedTimer runs a test on a cluster with four workers.
func withReportedTimer(t *testing.T, test func(*testing.T, *reportedTimer)) {
	withReportedTimerOn(t, fakes.Layout{Masters: 1, Workers: 4}, test)
}

func withReportedTimerOn(t *testing.T, layout fakes.Layout, test func(*testing.T, *reportedTimer)) {
	t.Chdir(t.TempDir())
	t.Setenv("HOME", t.TempDir())
	t.Setenv("XDG_CACHE_HOME", "")

	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, layout)
		rig.HideCSM(cluster)
		require.NoError(t, cluster.Machine(worker).PutFile("/run/reboot-required", fakes.File{Mode: 0o644}))

		// The script fails while the file "broken" exists.
		notify := &sitefile.Notify{Run: `test ! -e broken; echo "$EVENT $STATE $MESSAGE" >>notifications`}
		s := &sitefile.Site{
			File: sitefile.File{Cluster: "lab", Notify: notify, MetricsDir: "."},
			NCN: &ncn.Site{
				Inventory: kube.Inventory{API: cluster.Kube()}, Exec: cluster.Exec(), Kube: cluster.Kube(),
				Journal: cluster.Journal(),
			},
			OnNotifyError: func(err error) { t.Log(err) },
		}
		spec := ncn.Spec{
			Op: ncn.OpReboot, Hosts: []string{worker, "ncn-w002"},
			Policy: rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 2}},
		}
		test(t, &reportedTimer{Cluster: cluster, t: t, site: s, spec: spec})
	})
}

// runNight runs the timer once, waits until the next day, and returns the notifications sent.
func (r *reportedTimer) runNight() string {
	tomorrow := time.After(24 * time.Hour)
	result, err := r.site.Timer("nightly", r.spec).Run(r.t.Context())
	r.site.ReportTimer(r.t.Context(), sitefile.TimerCall{Name: "nightly", Result: result, Err: err})

	sent, _ := os.ReadFile("notifications")
	require.NoError(r.t, os.RemoveAll("notifications"))
	<-tomorrow
	return string(sent)
}

// requestReboots makes all selected nodes need a reboot.
func (r *reportedTimer) requestReboots() {
	for _, node := range r.spec.Hosts {
		require.NoError(r.t, r.Machine(node).PutFile("/run/reboot-required", fakes.File{Mode: 0o644}))
	}
}

func (r *reportedTimer) readMetrics() string {
	text, err := os.ReadFile("ncnctl-lab@nightly.prom")
	require.NoError(r.t, err)
	return string(text)
}

func TestTimerSendsOnlyChangesAndAWeeklyReminder(t *testing.T) {
	withReportedTimer(t, func(t *testing.T, timer *reportedTimer) {
		timer.Kubernetes().Cordon(worker, "ops")
		require.Contains(t, timer.runNight(), "needs-attention deferred ncn-w001")
		for range 6 {
			require.Empty(t, timer.runNight())
		}
		require.Contains(t, timer.runNight(), "ncn-w001 (for 7d)")
		require.Regexp(t, `wait_start_time_seconds{cluster="lab",timer="nightly",node="ncn-w001"} 9466848\d\d\n`,
			timer.readMetrics())

		timer.Kubernetes().Uncordon(worker)
		timer.Kubernetes().Cordon("ncn-w003", "ops")
		timer.Kubernetes().Cordon("ncn-w004", "ops")
		require.Contains(t, timer.runNight(), "ncn-w003", "a new cause")

		timer.Kubernetes().Uncordon("ncn-w003")
		timer.Kubernetes().Uncordon("ncn-w004")
		pod := timer.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "debug"}, Node: worker})
		require.Contains(t, timer.runNight(), "debug")
		require.Empty(t, timer.runNight())

		timer.Machine("ncn-w002").PowerOff()
		time.Sleep(time.Hour) // until the node is NotReady
		require.Contains(t, timer.runNight(), "ncn-w002")
		require.Empty(t, timer.runNight())

		timer.spec.Hosts = []string{worker}
		timer.Kubernetes().RemoveNode("ncn-w002")
		timer.Kubernetes().RemovePod(pod.Ref())
		require.Contains(t, timer.runNight(), "ended done")
		require.NotContains(t, timer.readMetrics(), "node=")
		for range 8 {
			require.Empty(t, timer.runNight())
		}
	})
}

// A timer that is blocked by a failed node reports that only once.
func TestBlockedTimerIsReportedOnce(t *testing.T) {
	withReportedTimer(t, func(t *testing.T, timer *reportedTimer) {
		time.AfterFunc(time.Minute, timer.Machine(worker).PowerOff)

		require.Contains(t, timer.runNight(), "needs-attention")
		require.Contains(t, timer.runNight(), "is blocked")
		require.Empty(t, timer.runNight())

		timer.spec.Policy.NotBefore = time.Now().Add(time.Hour)
		require.Empty(t, timer.runNight(), "a closed window is no recovery")
		require.Regexp(t, `blocked{.*} 1\n`, timer.readMetrics())
	})
}

func TestRefusalAndItsEndAreReportedOnce(t *testing.T) {
	withReportedTimer(t, func(t *testing.T, timer *reportedTimer) {
		timer.spec.Hosts = []string{"ncn-w002"}
		timer.OnCall(func(fakes.Call) error { return lifecycle.Denied.Errorf("at %v", time.Now()) }, nil)

		require.Contains(t, timer.runNight(), "needs-attention refused")
		require.Empty(t, timer.runNight())
		require.Regexp(t, `failed{.*} 1\n`, timer.readMetrics())

		timer.OnCall(nil, nil)
		require.Contains(t, timer.runNight(), "ended done")
		require.Empty(t, timer.runNight())
	})
}

func TestFailedNotificationIsSentAgain(t *testing.T) {
	withReportedTimer(t, func(t *testing.T, timer *reportedTimer) {
		timer.site.File.Journal = "journal"
		timer.Kubernetes().Cordon(worker, "ops")

		for _, want := range []string{"ncn-w001 was deferred", "Rebooted ncn-w001"} {
			require.NoError(t, os.WriteFile("broken", nil, 0o600))
			require.Empty(t, timer.runNight())

			require.NoError(t, os.Remove("broken"))
			require.Contains(t, timer.runNight(), want)
			require.Empty(t, timer.runNight())
			timer.Kubernetes().Uncordon(worker)
		}
	})
}

func TestNotificationThatCannotBeRecordedIsRepeated(t *testing.T) {
	withReportedTimer(t, func(t *testing.T, timer *reportedTimer) {
		timer.site.File.Journal = filepath.Join(os.DevNull, "journal")
		timer.Kubernetes().Cordon(worker, "ops")

		require.NotEmpty(t, timer.runNight())
		require.NotEmpty(t, timer.runNight())
	})
}

func TestFailedNightWithThirtyWorkersTakesThreeShortLines(t *testing.T) {
	withReportedTimerOn(t, fakes.Layout{Masters: 1, Workers: 30}, func(t *testing.T, timer *reportedTimer) {
		timer.spec.Hosts, _ = lifecycle.ExpandHosts("ncn-w[001-030]")
		timer.requestReboots()
		failOnSecondNode := func(_ context.Context, task ncn.Task) error {
			if task.Node.Name == "ncn-w002" {
				return errors.New(strings.Repeat("a line of output\n", 20) + "MARKER")
			}
			return nil
		}
		timer.site.NCN.Checks = []ncn.Check{{Name: "driver", Before: ncn.Return, Run: failOnSecondNode}}

		message := strings.TrimPrefix(timer.runNight(), "needs-attention failed ")

		t.Log(message)
		lines := slices.Collect(strings.Lines(message))
		require.Len(t, lines, 3)
		require.Regexp(t, `^ncn-w002 .*MARKER`, lines[0])
		require.Contains(t, lines[1], "28 nodes")
		require.Contains(t, lines[2], "ncn-w001")
		require.Less(t, len(message), 320)
	})
}

func TestNodeThatWasRebootedByHandIsNotReportedAsRebooted(t *testing.T) {
	withReportedTimer(t, func(t *testing.T, timer *reportedTimer) {
		timer.Kubernetes().Cordon(worker, "ops")
		timer.runNight()
		timer.Kubernetes().Uncordon(worker)
		require.NoError(t, ncn.Reboot(t.Context(), timer.site.NCN.Host(worker)))

		message := timer.runNight()

		require.Contains(t, message, "ended done")
		require.NotContains(t, message, worker)
	})
}

func TestDeferredNightIsNotReportedAsFailed(t *testing.T) {
	tests := map[string]func(*reportedTimer){
		"cordon": func(timer *reportedTimer) { timer.Kubernetes().Cordon(worker, "ops") },
		"unmanaged pod": func(timer *reportedTimer) {
			timer.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "debug"}, Node: worker})
		},
		"disruption budget": func(timer *reportedTimer) {
			timer.Kubernetes().AddBudget(kube.PodDisruptionBudget{
				Meta: kube.Meta{Namespace: "services", Name: "all"}, MinAvailable: "100%", Selector: &kube.Selector{},
			})
		},
		"window": func(timer *reportedTimer) { timer.spec.Policy.NotAfter = time.Now().Add(time.Minute) },
		"limit": func(timer *reportedTimer) {
			timer.Kubernetes().Cordon("ncn-w003", "ops")
			timer.Kubernetes().Cordon("ncn-w004", "ops")
		},
		"site check": func(timer *reportedTimer) {
			timer.spec.Hosts = []string{worker} // three such deferrals in a row would halt the job
			isBusy := func(context.Context, ncn.Task) error { return errors.New("busy") }
			timer.site.NCN.Checks = []ncn.Check{{Name: "idle", Before: ncn.Disruption, Run: isBusy}}
		},
	}
	for name, block := range tests {
		t.Run(name, func(t *testing.T) {
			withReportedTimer(t, func(t *testing.T, timer *reportedTimer) {
				timer.spec.Hosts, _ = lifecycle.ExpandHosts("ncn-w[001-004]")
				timer.requestReboots()
				block(timer)

				message := timer.runNight()

				require.Contains(t, message, "needs-attention deferred")
				require.NotContains(t, message, "failed")
			})
		})
	}
}

func TestNightThatWaitsForAnInterruptedSoakIsReportedAsDeferred(t *testing.T) {
	withReportedTimer(t, func(t *testing.T, timer *reportedTimer) {
		timer.requestReboots()
		timer.spec.Policy.Canary = 1
		timer.spec.Policy.Waves.Soak = lifecycle.Duration(2 * time.Hour)
		untilMidSoak, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		_, err := timer.site.Timer("nightly", timer.spec).Run(untilMidSoak)
		require.ErrorIs(t, err, lifecycle.Timeout)

		message := timer.runNight()

		require.Contains(t, message, "needs-attention deferred ncn-w001 is soaking")
	})
}

func TestShortenedNotificationNamesTheBudgetThatBlocksTheDrain(t *testing.T) {
	withReportedTimer(t, func(t *testing.T, timer *reportedTimer) {
		timer.spec.Hosts, _ = lifecycle.ExpandHosts("ncn-w[001-004]")
		timer.requestReboots()
		timer.Kubernetes().RemoveBudget("services", "cray-bss")
		timer.Kubernetes().AddBudget(kube.PodDisruptionBudget{
			Meta: kube.Meta{Namespace: "services", Name: "never"}, MaxUnavailable: "0",
			Selector: &kube.Selector{MatchLabels: map[string]string{"app.kubernetes.io/name": "cray-bss"}},
		})

		message := timer.runNight()

		require.Contains(t, message, "PodDisruptionBudget services/never")
	})
}

func TestTimerAsRootReportsWithoutWritingToAnotherAccountsJournal(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	for name, journal := range map[string]string{"existing": "alice", "missing": "alice/journal"} {
		t.Run(name, func(t *testing.T) {
			withReportedTimer(t, func(t *testing.T, timer *reportedTimer) {
				require.NoError(t, os.Mkdir("alice", 0o700))
				require.NoError(t, os.Chown("alice", 1234, 1234))
				timer.site.File.Journal = journal

				timer.site.ReportTimer(t.Context(), sitefile.TimerCall{Name: "nightly", Err: lifecycle.Denied})

				require.FileExists(t, "notifications")
				require.NoError(t, os.Remove("alice"), "the directory is still empty")
			})
		})
	}
}

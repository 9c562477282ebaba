package site_test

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
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// reportedTimer has no directory for its journal, like a site with etcd. One worker needs a reboot.
type reportedTimer struct {
	*fakes.Cluster
	t    *testing.T
	site *site.Site
	spec ncn.Spec
}

func withReportedTimer(t *testing.T, workers int, test func(*testing.T, *reportedTimer)) {
	t.Chdir(t.TempDir())
	t.Setenv("HOME", t.TempDir())
	t.Setenv("XDG_CACHE_HOME", "")
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: workers})
		require.NoError(t, w.Machine(worker).PutFile("/run/reboot-required", fakes.File{Mode: 0o644}))
		notify := &site.Notify{Run: `test ! -e broken; echo "$EVENT $STATE $MESSAGE" >>told`}
		test(t, &reportedTimer{w, t, &site.Site{
			File: site.File{Cluster: "lab", Notify: notify, MetricsDir: "."},
			NCN: &ncn.Site{
				Inventory: kube.Inventory{API: w.Kube()}, Exec: w.Exec(), Kube: w.Kube(), Journal: w.Journal(),
			},
			OnNotifyError: func(err error) { t.Log(err) },
		}, ncn.Spec{
			Op: ncn.OpReboot, Hosts: []string{worker, "ncn-w002"},
			Policy: rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 2}},
		}})
	})
}

// call returns the notice of one call, and lets a day pass.
func (r *reportedTimer) call() string {
	tomorrow := time.After(24 * time.Hour)
	result, err := r.site.Timer("nightly", r.spec).Run(r.t.Context())
	r.site.ReportTimer(r.t.Context(), site.TimerCall{Name: "nightly", Result: result, Err: err})
	told, _ := os.ReadFile("told")
	require.NoError(r.t, os.RemoveAll("told"))
	<-tomorrow
	return string(told)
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

func TestTimerSendsOnlyNewsAndAWeeklyReminder(t *testing.T) {
	withReportedTimer(t, 4, func(t *testing.T, r *reportedTimer) {
		r.Kubernetes().Cordon(worker, "ops")
		require.Contains(t, r.call(), "needs-attention deferred ncn-w001")
		for range 6 {
			require.Empty(t, r.call())
		}
		require.Contains(t, r.call(), "ncn-w001 (for 7d)")
		require.Regexp(t, `wait_start_time_seconds{cluster="lab",timer="nightly",node="ncn-w001"} 9466848\d\d\n`,
			r.readMetrics())

		r.Kubernetes().Uncordon(worker)
		r.Kubernetes().Cordon("ncn-w003", "ops")
		r.Kubernetes().Cordon("ncn-w004", "ops")
		require.Contains(t, r.call(), "ncn-w003", "a new cause")
		r.Kubernetes().Uncordon("ncn-w003")
		r.Kubernetes().Uncordon("ncn-w004")
		pod := r.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "debug"}, Node: worker})
		require.Contains(t, r.call(), "debug")
		require.Empty(t, r.call())

		r.Machine("ncn-w002").PowerOff()
		time.Sleep(time.Hour)
		require.Contains(t, r.call(), "ncn-w002")
		require.Empty(t, r.call())

		r.spec.Hosts = []string{worker}
		r.Kubernetes().RemoveNode("ncn-w002")
		r.Kubernetes().RemovePod(pod.Ref())
		require.Contains(t, r.call(), "ended done")
		require.NotContains(t, r.readMetrics(), "node=")
		for range 8 {
			require.Empty(t, r.call())
		}
	})
}

func TestRestIsReportedOnce(t *testing.T) {
	withReportedTimer(t, 4, func(t *testing.T, r *reportedTimer) {
		time.AfterFunc(time.Minute, r.Machine(worker).PowerOff)
		require.Contains(t, r.call(), "needs-attention")
		require.Contains(t, r.call(), "is blocked")
		require.Empty(t, r.call())
		r.spec.Policy.NotBefore = time.Now().Add(time.Hour)
		require.Empty(t, r.call(), "a closed window is no recovery")
		require.Regexp(t, `blocked{.*} 1\n`, r.readMetrics())
	})
}

func TestRefusalAndItsEndAreReportedOnce(t *testing.T) {
	withReportedTimer(t, 4, func(t *testing.T, r *reportedTimer) {
		r.spec.Hosts = []string{"ncn-w002"}
		r.OnCall(func(fakes.Call) error { return lifecycle.Denied.Errorf("at %v", time.Now()) }, nil)
		require.Contains(t, r.call(), "needs-attention refused")
		require.Empty(t, r.call())
		require.Regexp(t, `failed{.*} 1\n`, r.readMetrics())
		r.OnCall(nil, nil)
		require.Contains(t, r.call(), "ended done")
		require.Empty(t, r.call())
	})
}

func TestFailedNoticeIsSentAgain(t *testing.T) {
	withReportedTimer(t, 4, func(t *testing.T, r *reportedTimer) {
		r.site.File.Journal = "journal"
		r.Kubernetes().Cordon(worker, "ops")
		for _, want := range []string{"ncn-w001 was deferred", "Rebooted ncn-w001"} {
			require.NoError(t, os.WriteFile("broken", nil, 0o600))
			require.Empty(t, r.call())
			require.NoError(t, os.Remove("broken"))
			require.Contains(t, r.call(), want)
			require.Empty(t, r.call())
			r.Kubernetes().Uncordon(worker)
		}
	})
}

func TestNoticeThatCannotBeRememberedIsRepeated(t *testing.T) {
	withReportedTimer(t, 4, func(t *testing.T, r *reportedTimer) {
		r.site.File.Journal = filepath.Join(os.DevNull, "journal")
		r.Kubernetes().Cordon(worker, "ops")
		require.NotEmpty(t, r.call())
		require.NotEmpty(t, r.call())
	})
}

func TestFailedNightWithThirtyWorkersTakesThreeShortLines(t *testing.T) {
	withReportedTimer(t, 30, func(t *testing.T, r *reportedTimer) {
		r.spec.Hosts, _ = lifecycle.ExpandHosts("ncn-w[001-030]")
		r.requestReboots()
		failOnSecondNode := func(_ context.Context, task ncn.Task) error {
			if task.Node.Name == "ncn-w002" {
				return errors.New(strings.Repeat("a line of output\n", 20) + "MARKER")
			}
			return nil
		}
		r.site.NCN.Checks = []ncn.Check{{Name: "driver", Before: ncn.Return, Run: failOnSecondNode}}

		message := strings.TrimPrefix(r.call(), "needs-attention failed ")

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
	withReportedTimer(t, 4, func(t *testing.T, r *reportedTimer) {
		r.Kubernetes().Cordon(worker, "ops")
		r.call()
		r.Kubernetes().Uncordon(worker)
		require.NoError(t, ncn.Reboot(t.Context(), r.site.NCN.Host(worker)))

		message := r.call()

		require.Contains(t, message, "ended done")
		require.NotContains(t, message, worker)
	})
}

func TestDeferredNightIsNotReportedAsFailed(t *testing.T) {
	for name, block := range map[string]func(*reportedTimer){
		"cordon": func(r *reportedTimer) { r.Kubernetes().Cordon(worker, "ops") },
		"unmanaged pod": func(r *reportedTimer) {
			r.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "debug"}, Node: worker})
		},
		"disruption budget": func(r *reportedTimer) {
			r.Kubernetes().AddBudget(kube.PodDisruptionBudget{
				Meta: kube.Meta{Namespace: "services", Name: "all"}, MinAvailable: "100%", Selector: &kube.Selector{},
			})
		},
		"window": func(r *reportedTimer) { r.spec.Policy.NotAfter = time.Now().Add(time.Minute) },
		"limit": func(r *reportedTimer) {
			r.Kubernetes().Cordon("ncn-w003", "ops")
			r.Kubernetes().Cordon("ncn-w004", "ops")
		},
		"site check": func(r *reportedTimer) {
			r.spec.Hosts = []string{worker} // three such deferrals in a row would halt the job
			isBusy := func(context.Context, ncn.Task) error { return errors.New("busy") }
			r.site.NCN.Checks = []ncn.Check{{Name: "idle", Before: ncn.Disruption, Run: isBusy}}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withReportedTimer(t, 4, func(t *testing.T, r *reportedTimer) {
				r.spec.Hosts, _ = lifecycle.ExpandHosts("ncn-w[001-004]")
				r.requestReboots()
				block(r)

				message := r.call()

				require.Contains(t, message, "needs-attention deferred")
				require.NotContains(t, message, "failed")
			})
		})
	}
}

func TestNightThatWaitsForAnInterruptedSoakIsReportedAsDeferred(t *testing.T) {
	withReportedTimer(t, 4, func(t *testing.T, r *reportedTimer) {
		r.requestReboots()
		r.spec.Policy.Canary, r.spec.Policy.Waves.Soak = 1, lifecycle.Duration(2*time.Hour)
		untilMidSoak, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		_, err := r.site.Timer("nightly", r.spec).Run(untilMidSoak)
		require.Error(t, err)

		message := r.call()

		require.Contains(t, message, "needs-attention deferred ncn-w001 is soaking")
	})
}

func TestShortenedNotificationNamesTheBudgetThatBlocksTheDrain(t *testing.T) {
	withReportedTimer(t, 4, func(t *testing.T, r *reportedTimer) {
		r.spec.Hosts, _ = lifecycle.ExpandHosts("ncn-w[001-004]")
		r.requestReboots()
		r.Kubernetes().RemoveBudget("services", "cray-bss")
		r.Kubernetes().AddBudget(kube.PodDisruptionBudget{
			Meta: kube.Meta{Namespace: "services", Name: "never"}, MaxUnavailable: "0",
			Selector: &kube.Selector{MatchLabels: map[string]string{"app.kubernetes.io/name": "cray-bss"}},
		})

		message := r.call()

		require.Contains(t, message, "PodDisruptionBudget services/never")
	})
}

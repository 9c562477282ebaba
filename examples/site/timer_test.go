package site_test

import (
	"os"
	"path/filepath"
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

func withReportedTimer(t *testing.T, test func(*testing.T, *reportedTimer)) {
	t.Chdir(t.TempDir())
	t.Setenv("HOME", t.TempDir())
	t.Setenv("XDG_CACHE_HOME", "")
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 4})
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

func (r *reportedTimer) readMetrics() string {
	text, err := os.ReadFile("ncnctl-lab@nightly.prom")
	require.NoError(r.t, err)
	return string(text)
}

func TestTimerSendsOnlyNewsAndAWeeklyReminder(t *testing.T) {
	withReportedTimer(t, func(t *testing.T, r *reportedTimer) {
		r.Kubernetes().Cordon(worker, "ops")
		require.Contains(t, r.call(), "needs-attention deferred ncn-w001")
		for range 6 {
			require.Empty(t, r.call())
		}
		require.Contains(t, r.call(), "ncn-w001 has waited 7d0h")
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
	withReportedTimer(t, func(t *testing.T, r *reportedTimer) {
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
	withReportedTimer(t, func(t *testing.T, r *reportedTimer) {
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
	withReportedTimer(t, func(t *testing.T, r *reportedTimer) {
		r.site.File.Journal = "journal"
		r.Kubernetes().Cordon(worker, "ops")
		for _, want := range []string{"ncn-w001 has waited", "up to date: ncn-w001"} {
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
	withReportedTimer(t, func(t *testing.T, r *reportedTimer) {
		r.site.File.Journal = filepath.Join(os.DevNull, "journal")
		r.Kubernetes().Cordon(worker, "ops")
		require.NotEmpty(t, r.call())
		require.NotEmpty(t, r.call())
	})
}

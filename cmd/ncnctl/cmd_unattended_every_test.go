package main

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
)

func TestEveryRejectsWhatItCannotApply(t *testing.T) {
	for flags, want := range map[string]string{
		"--every=-1m":                               "must be positive",
		"--every 1m --dry-run":                      "--every keeps running",
		"--every 1m --timeout 1h":                   "--every keeps running",
		"--every 1m -o json":                        "--every keeps running",
		"--every 1m --pod ncnctl":                   "NAMESPACE/NAME",
		"--every 1m --metrics-listen 127.0.0.1:0":   "metricsDir",
		"--every 1m --window 01:00-02:00 --soak 2h": "does not fit",
		"--pod system/ncnctl":                       "need --every",
		"--metrics-listen 127.0.0.1:0":              "need --every",
	} {
		t.Run(flags, func(t *testing.T) {
			onPlainCluster(t, fakes.Layout{Masters: 1, Workers: 2}, func(o operator) {
				o.requestReboots("ncn-w001")

				_, stderr := o.expectNoChange(exitRefused, "unattended reboot --all "+flags)

				require.Contains(o.t, stderr, want)
			})
		})
	}
}

// startRepeating runs "unattended reboot --all --every" in a lab. terminate sends SIGTERM, and
// returns the exit code.
func startRepeating(t *testing.T, l *lab.Lab, flags ...string) (log *syncBuffer, terminate func() int) {
	log = &syncBuffer{}
	args := append([]string{"--site", l.SiteFile(), "unattended", "reboot", "--all", "--every", "50ms"}, flags...)
	code := make(chan int, 1)
	go func() { code <- run(t.Context(), args, strings.NewReader(""), log, log, noEnv) }()
	return log, func() int {
		signalSelf(t, syscall.SIGTERM)
		select {
		case c := <-code:
			t.Log(log)
			return c
		case <-time.After(waitTimeout):
			require.FailNow(t, "the command has not ended", log.String())
			return 0
		}
	}
}

func TestEveryReloadsTheSiteFileAndServesMetrics(t *testing.T) {
	l := startLab(t, lab.Config{Kubeadm: true, NoSSH: true, Masters: 1, Workers: 2})
	original, err := os.ReadFile(l.SiteFile())
	require.NoError(t, err)
	addToSite := func(text string) {
		next := filepath.Join(filepath.Dir(l.SiteFile()), "next")
		require.NoError(t, os.WriteFile(next, slices.Concat(original, []byte("metricsDir: .\n"+text)), 0o600))
		require.NoError(t, os.Rename(next, l.SiteFile()))
	}
	addToSite("")
	log, terminate := startRepeating(t, l, "--metrics-listen", "127.0.0.1:0")
	log.waitForText(t, "/metrics")
	url := regexp.MustCompile(`http://\S+`).FindString(log.String())
	waitForMetric := func(pattern string) {
		require.Eventually(t, func() bool {
			response, err := http.Get(url)
			if err != nil {
				return false
			}
			defer response.Body.Close()
			text, _ := io.ReadAll(response.Body)
			return regexp.MustCompile(pattern).Match(text)
		}, waitTimeout, 10*time.Millisecond, "%s\n%s", pattern, log)
	}
	waitForMetric(`lifecycle_timer_last_call_failed\S+ 0`)

	addToSite("misspelled: true\n")
	waitForMetric(`lifecycle_timer_last_call_failed\S+ 1`)
	log.waitForText(t, "misspelled")

	addToSite("")
	waitForMetric(`lifecycle_timer_last_call_failed\S+ 0`)
	require.Equal(t, exitOK, terminate())
}

func TestSIGTERMMakesAPodUncordonItsNode(t *testing.T) {
	l := startLab(t, lab.Config{Kubeadm: true, NoSSH: true, Masters: 1, Workers: 3})
	k8s := l.Cluster().Kubernetes()
	for name, node := range map[string]string{"ncnctl": "worker1", "web": "worker2"} {
		k8s.AddWorkload(
			memkube.Workload{Kind: "Deployment", Namespace: name, Name: name, Replicas: 1, On: []string{node}},
		)
	}
	pods := k8s.Pods()
	own := pods[slices.IndexFunc(pods, func(p kube.Pod) bool { return p.Namespace == "ncnctl" })]
	require.NoError(t, l.Cluster().Machine("worker2").PutFile("/run/reboot-required", fakes.File{Mode: 0o644}))
	draining, released := make(chan struct{}), make(chan struct{})
	announce := sync.OnceFunc(func() { close(draining) })
	l.Cluster().OnCall(func(c fakes.Call) error {
		if node, _ := k8s.Node("worker2"); c.Op == fakes.KubeEvict && node.Unschedulable {
			announce()
			<-released
		}
		return nil
	}, nil)
	log, terminate := startRepeating(t, l, "--pod", own.Ref().String())
	require.Eventually(t, func() bool { return isClosed(draining) }, waitTimeout, time.Millisecond, log)

	go func() {
		defer close(released)
		for !strings.Contains(log.String(), "Stopping") && t.Context().Err() == nil {
			time.Sleep(time.Millisecond)
		}
	}()
	code := terminate()

	require.Equal(t, exitOK, code)
	jobs, err := loadSite(t, l).Jobs().List(t.Context(), job.Filter{})
	require.NoError(t, err)
	require.Len(t, jobs, 1)
	require.Equal(t, lifecycle.StateCanceled, jobs[0].State)
	require.Equal(t, 1, l.Cluster().Machine("worker2").BootCount())
	l.Cluster().AssertInService(t)
}

//go:build unix

package scaletest_test

import (
	"flag"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/ncn"
)

var large = flag.Int("scale.large", 0, "measure clusters of up to this many workers")

func forEachLargeScenario(t *testing.T, measure func(*testing.T, scenario)) {
	if *large == 0 {
		t.Skip("needs -scale.large")
	}

	for _, s := range []scenario{{bareSite, ncn.OpReboot}, {kubeadmSite, ncn.OpRebuild}, {csmSite, ncn.OpRebuild}} {
		t.Run(s.String(), func(t *testing.T) { measure(t, s) })
	}
}

func TestLargeClusterPods(t *testing.T) {
	forEachLargeScenario(t, func(t *testing.T, s scenario) {
		synctest.Test(t, func(t *testing.T) {
			few, many := *large/50, *large/5
			const hostsInJob = 5
			fewInPreview, fewInJob := countPods(t, s, few, hostsInJob)
			manyInPreview, manyInJob := countPods(t, s, many, hostsInJob)

			const format = "scale: %v, pods listed per host of a %s: %.0f at %d nodes, %.0f at %d, " +
				"ratio %.2f (target: 1.5)"
			t.Logf(format, s, "preview", fewInPreview, few, manyInPreview, many, manyInPreview/fewInPreview)
			t.Logf(format, s, "job", fewInJob, few, manyInJob, many, manyInJob/fewInJob)
		})
	})
}

func TestLargeClusterDryRun(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(100))
	forEachLargeScenario(t, func(t *testing.T, s scenario) {
		few, _ := measureDryRun(t, s, *large/5)
		many, memory := measureDryRun(t, s, *large)

		t.Logf("scale: %v, CPU of a dry run: %.1f s at %d nodes, %.1f s at %d, ratio %.1f (target: 7); "+
			"%d MiB beyond the fakes (target: 1024)", s, few, *large/5, many, *large, many/few, memory>>20)
	})
}

// measureDryRun returns the CPU time of the process, and the peak growth of its heap with garbage.
func measureDryRun(t *testing.T, s scenario, workers int) (seconds float64, bytes int64) {
	hasPassed := t.Run("measure", func(t *testing.T) { // a subtest, so that the cluster is freed when it ends
		counted := newCountedSite(t, s, workers)
		counted.addPods(t)
		runtime.GC()
		ofFakes := readHeapSize()
		began := readCPUTime(t)

		var sampler sync.WaitGroup
		defer sampler.Wait()
		done := make(chan struct{})
		defer close(done)
		sampler.Go(func() {
			for {
				select {
				case <-done:
					return
				case <-time.After(10 * time.Millisecond):
					bytes = max(bytes, readHeapSize()-ofFakes)
				}
			}
		})

		counted.preview(t)
		seconds = (readCPUTime(t) - began).Seconds()
	})
	require.True(t, hasPassed)
	return seconds, bytes
}

func readHeapSize() int64 {
	sample := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
	metrics.Read(sample)
	return int64(sample[0].Value.Uint64())
}

func readCPUTime(t *testing.T) time.Duration {
	var usage syscall.Rusage
	require.NoError(t, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

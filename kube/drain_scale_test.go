package kube_test

import (
	"errors"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/kube"
)

func TestFiveHundredPods(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(500)...)
		api.latency = 100 * time.Millisecond
		began := time.Now()

		require.NoError(t, kube.Drain(t.Context(), api, testNode))

		require.Empty(t, api.remainingPodNames())
		require.Equal(t, 100, api.peakEvictions)
		require.Equal(t, 1500*time.Millisecond, time.Since(began))
		require.Equal(t, 500, api.countCalls("evict"))
		require.Equal(t, 2, api.countCalls("pods"))
	})
}

// A thousand drains in one process use a limited number of goroutines.
func TestThousandNodes(t *testing.T) {
	const nodes, perNode, slots = 1000, 5, 100
	runInSynctest(t, func(t *testing.T) {
		before := runtime.NumGoroutine()
		fleet := make([]limitedAPI, nodes)
		shared := make(chan struct{}, slots)
		for i := range fleet {
			api := newStubAPI().addPods(newWebPods(perNode)...)
			api.slots = shared
			api.latency = 100 * time.Millisecond
			fleet[i] = limitedAPI{api}
		}

		peak := 0
		var counter sync.WaitGroup
		done := make(chan struct{})
		counter.Go(func() {
			every := time.NewTicker(10 * time.Millisecond)
			defer every.Stop()
			for {
				select {
				case <-every.C:
					peak = max(peak, runtime.NumGoroutine())
				case <-done:
					return
				}
			}
		})

		var wg sync.WaitGroup
		errs := make([]error, nodes)
		for i := range fleet {
			wg.Go(func() { errs[i] = kube.Drain(t.Context(), fleet[i], testNode) })
		}
		wg.Wait()
		close(done)
		counter.Wait()

		require.NoError(t, errors.Join(errs...))
		for _, api := range fleet {
			require.Empty(t, api.remainingPodNames())
		}
		t.Logf("at most %d goroutines for %d drains", peak-before, nodes)
		require.LessOrEqual(t, peak-before, 2*nodes+3*slots,
			"one for the drain, one for its watch, the slots, and the stub's timers")
		require.GreaterOrEqual(t, peak-before, 2*nodes)
		require.Empty(t, shared, "slots that were not given back")
	})
}

// The zero EvictionLimiter means no limit.
func TestLimiterWithoutSlots(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := limitedAPI{newStubAPI().addPods(newWebPods(3)...)}

		require.NoError(t, kube.Drain(t.Context(), api, testNode))
	})
}

// The drain handles changes of its pods while no slot is free.
func TestNoSlotIsFree(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := limitedAPI{newStubAPI().addPods(newWebPods(3)...)}
		api.slots = make(chan struct{}, 1)
		api.slots <- struct{}{}
		time.AfterFunc(time.Minute, func() {
			for _, p := range newWebPods(3) {
				api.withLock(func() { api.removePod(api.pods[p.Ref().String()]) })
			}
		})

		require.NoError(t, kube.Drain(t.Context(), api, testNode))

		require.Zero(t, api.countCalls("evict"))
	})
}

package kube_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// A response that a pod is gone is ignored while a live list contains the pod.
func TestGonePodIsConfirmedByLiveList(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(1)...)
		api.before = func(verb, name string) error {
			if verb == "evict" && api.countCalls("evict") == 1 {
				return notFoundError(name) // a stale response
			}
			return nil
		}

		require.NoError(t, kube.Drain(t.Context(), api, testNode))

		require.Empty(t, api.remainingPodNames())
		require.Equal(t, 2, api.countCalls("evict"))
	})
}

// An owner whose access to the API is revoked stops, and does not count the pods as gone.
func TestFencedOwnerStops(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(2)...)
		api.before = func(verb, _ string) error {
			if verb == "evict" {
				return lifecycle.Wrap(lifecycle.Conflict.Errorf("another owner has taken run r over"), testNode)
			}
			return nil
		}
		began := time.Now()

		require.ErrorIs(t, kube.Drain(t.Context(), api, testNode), lifecycle.Conflict)

		require.Less(t, time.Since(began), time.Minute)
		require.Len(t, api.remainingPodNames(), 2)
	})
}

func TestServerUnavailableDuringDrain(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(300)...)
		api.latency = 100 * time.Millisecond
		time.AfterFunc(150*time.Millisecond, func() {
			api.withLock(func() { api.before = unavailableError })
			api.closeWatches()
		})
		api.changeAfter(2*time.Minute, func() { api.before = nil })
		began := time.Now()
		var texts []string

		require.NoError(t, kube.Drain(t.Context(), api, testNode,
			kube.WithProgress(func(p kube.Progress) { texts = append(texts, p.String()) })))

		require.Empty(t, api.remainingPodNames())
		require.Less(t, time.Since(began), 2*time.Minute+20*time.Second)
		require.True(t, slices.ContainsFunc(texts, func(s string) bool {
			return strings.Contains(s, "connection refused")
		}), "%q", texts)
		assertCordoned(t, api)
	})
}

// The drain copes with a server that was restored from a backup: gone pods reappear, and versions
// repeat.
func TestServerWithAnOlderState(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(20)...)
		api.latency = 100 * time.Millisecond
		var backupPods map[string]*kube.Pod
		var backupVersion int
		api.changeAfter(50*time.Millisecond, func() { backupPods, backupVersion = maps.Clone(api.pods), api.version })
		time.AfterFunc(1150*time.Millisecond, func() {
			api.withLock(func() {
				api.pods = backupPods
				api.version = backupVersion
				api.history = nil
			})
			api.closeWatches()
		})
		api.slots = make(chan struct{}, 10)

		require.NoError(t, kube.Drain(t.Context(), limitedAPI{api}, testNode))

		require.Empty(t, api.remainingPodNames())
		require.Greater(t, api.countCalls("evict"), 20)
		assertCordoned(t, api)
	})
}

// Drain also waits for a server that is unavailable at the beginning.
func TestServerUnavailableAtStart(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(2)...)
		api.before = unavailableError
		api.changeAfter(time.Minute, func() { api.before = nil })

		require.NoError(t, kube.Drain(t.Context(), api, testNode))

		api.before = unavailableError
		err := kube.Drain(t.Context(), api, testNode, kube.WithTimeout(time.Minute))
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, "connection refused")
	})
}

func TestDrainSurvivesBrokenWatch(t *testing.T) {
	tests := map[string]func(*stubAPI){
		"expired version": func(api *stubAPI) { api.oldest = api.version + 5 },
		"no events":       func(api *stubAPI) { api.dropsEvents = true },
		"refused":         func(api *stubAPI) { api.before = failOnVerb("watch", unavailableError("watch", "")) },
		"broken stream":   func(api *stubAPI) { api.before = failOnVerb("watch", errors.New("unexpected EOF")) },
	}
	for name, breakWatch := range tests {
		t.Run(name, func(t *testing.T) {
			runInSynctest(t, func(t *testing.T) {
				api := newStubAPI().addPods(newWebPods(3)...)
				api.terminationTime = 20 * time.Second
				breakWatch(api)
				began := time.Now()

				require.NoError(t, kube.Drain(t.Context(), api, testNode))

				require.Empty(t, api.remainingPodNames())
				require.LessOrEqual(t, time.Since(began), 70*time.Second)
				require.LessOrEqual(t, api.countCalls("pods"), 12)
				require.Equal(t, 3, api.countCalls("evict"))
			})
		})
	}
}

// Drain pauses between watches that end at once.
func TestWatchThatEndsAtOnce(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := &shortWatchAPI{newStubAPI().addPods(newWebPods(3)...)}
		api.terminationTime = time.Minute

		require.NoError(t, kube.Drain(t.Context(), api, testNode))

		require.LessOrEqual(t, api.countCalls("pods"), 15)
	})
}

type shortWatchAPI struct{ *stubAPI }

func (shortWatchAPI) WatchPods(context.Context, kube.PodQuery, string, func(kube.PodChange) error) error {
	return nil
}

// After a lost response to an eviction, the pod is checked, and not evicted again (I9).
func TestLostResponses(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(5)...)
		api.terminationTime = 20 * time.Second
		api.after = func(verb, name string) error {
			return lifecycle.Unknown.Errorf("%s %s: the connection broke", verb, name)
		}

		require.NoError(t, kube.Drain(t.Context(), api, testNode))

		require.Empty(t, api.remainingPodNames())
		require.Equal(t, 5, api.countCalls("evict"))
		require.Equal(t, 1, api.countCalls("patch"))
		assertCordoned(t, api)
	})
}

// An eviction without effect is repeated after a live list has shown that.
func TestAcceptedWithoutEffect(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newWebPods(1)...)
		api.onEvict = func(*kube.Pod) bool { api.onEvict = nil; return true }

		require.NoError(t, kube.Drain(t.Context(), api, testNode, kube.WithTimeout(5*time.Minute)))

		require.Empty(t, api.remainingPodNames())
		require.Equal(t, 2, api.countCalls("evict"))
	})
}

func TestRefusedByTheServer(t *testing.T) {
	for _, kind := range []lifecycle.Kind{lifecycle.Denied, lifecycle.Unauthenticated, lifecycle.Invalid} {
		for _, verb := range []string{"evict", "watch", "pods", "patch"} {
			t.Run(string(kind)+" "+verb, func(t *testing.T) {
				runInSynctest(t, func(t *testing.T) {
					api := newStubAPI().addPods(newWebPods(3)...)
					api.terminationTime = time.Hour
					api.before = func(v, name string) error {
						if v == verb && api.countCalls("patch") < 2 {
							return kind.Errorf("no %s for you", verb)
						}
						return nil
					}
					began := time.Now()

					require.ErrorIs(t, kube.Drain(t.Context(), api, testNode), kind)

					require.Zero(t, time.Since(began))
					assertUncordoned(t, api)
				})
			})
		}
	}
}

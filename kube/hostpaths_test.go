package kube_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/kube"
)

func TestEvictedHostPathsStayBounded(t *testing.T) {
	const annotation = "lifecycle.ncnkit.io/evicted-host-paths"
	tests := map[string]string{
		"siblings":             "/data/ci/%d",
		"beneath unique names": "/data/ci/%d/out",
	}
	for name, pattern := range tests {
		t.Run(name, func(t *testing.T) {
			runInSynctest(t, func(t *testing.T) {
				lines := []string{"default/db /data/db"}
				for i := range 5000 {
					lines = append(lines, "ci/job "+fmt.Sprintf(pattern, i), fmt.Sprintf("ci/job /j/%d", i))
				}
				pod := newWebPods(1)[0]
				pod.HostPaths = []string{"/srv/new"}
				api := newStubAPI().addPods(pod)
				_, err := api.PatchNode(t.Context(), testNode,
					kube.NodePatch{Annotations: map[string]*string{annotation: new(strings.Join(lines, "\n"))}})
				require.NoError(t, err)

				require.NoError(t, kube.Drain(t.Context(), api, testNode))

				recorded := kube.EvictedHostPaths(api.getNode(testNode).Annotations)
				require.Equal(t, []string{"/data/ci", "/data/db", "/j", "/srv/new"}, slices.Sorted(maps.Keys(recorded)))
				require.Equal(t, "ci/job,...", recorded["/data/ci"])
			})
		})
	}
}

func TestEvictedHostPathsThatFitAreNotMerged(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		pod := newWebPods(1)[0]
		for i := range 100 {
			pod.HostPaths = append(pod.HostPaths, fmt.Sprintf("/data/ci/%d", i))
		}
		api := newStubAPI().addPods(pod)

		require.NoError(t, kube.Drain(t.Context(), api, testNode))

		require.Len(t, kube.EvictedHostPaths(api.getNode(testNode).Annotations), 100)
	})
}

package csm_test

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/power"
)

const nexusImage, sidecarImage = "registry.example.com/sonatype/nexus3:3.38.0-1", "docker.io/library/busybox"

func (f *workerFixture) setNexusImages(lines ...string) {
	text, err := json.Marshal(map[string]any{
		"apiVersion": "v1", "kind": "ConfigMap",
		"metadata": map[string]string{"namespace": "nexus", "name": "cray-precache-images"},
		"data":     map[string]string{"images_to_cache": strings.Join(lines, "\n")},
	})
	require.NoError(f.t, err)
	require.NoError(f.t, f.Kubernetes().SetObject(kube.Object{JSON: text}))
}

// pullRunner records the pulls that succeed. If before is set, it decides each pull.
type pullRunner struct {
	before func(ctx context.Context, node, image string) error
	mu     sync.Mutex
	pulled map[string][]string // by node
}

func (r *pullRunner) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	if r.before != nil {
		if err := r.before(ctx, node.Name, cmd.Args[0]); err != nil {
			return lifecycle.Result{}, err
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pulled[node.Name] = append(r.pulled[node.Name], cmd.Args[0])
	return lifecycle.Result{}, nil
}

func (*pullRunner) SetHostKeys(context.Context, lifecycle.Node, []string) error { return nil }
func (*pullRunner) JumpHostBootIDs(context.Context) []string                    { return nil }

func (r *pullRunner) nodes() []string { return slices.Sorted(maps.Keys(r.pulled)) }

// recordPulls gives Nexus these images, and replaces the site's runner.
func (f *workerFixture) recordPulls(images ...string) *pullRunner {
	f.setNexusImages(images...)
	r := &pullRunner{pulled: map[string][]string{}}
	f.site.Exec = r
	return r
}

func TestListOfNexusImages(t *testing.T) {
	digest := "registry.example.com:5000/x@sha256:" + strings.Repeat("a", 64)
	tests := map[string]struct {
		text string
		want []string
		kind lifecycle.Kind
	}{
		"some":    {text: "a/b:1\r\n#c/d:1\n\n a/b:1 \n" + digest, want: []string{"a/b:1", digest}},
		"empty":   {text: "\n# nothing\n", want: nil, kind: lifecycle.NotFound},
		"a flag":  {text: "a/b:1\n--all", want: nil, kind: lifecycle.Invalid},
		"a space": {text: "a/b:1 c/d:1", want: nil, kind: lifecycle.Invalid},
	}

	for name, tt := range tests {
		runOnWorkers(t, name, 2, func(t *testing.T, f *workerFixture) {
			r := f.recordPulls(tt.text)

			f.requireOutcome(tt.kind, "nexus-images")
			require.Equal(t, tt.want, r.pulled["ncn-w002"])
		})
	}
}

func TestOnlyWorkersThatCanTakeNexusPull(t *testing.T) {
	cordon := func(f *workerFixture) { f.Kubernetes().Cordon("ncn-w002", "alice") }
	turnOff := func(f *workerFixture) {
		bmc := power.BMC{Host: f.Machine("ncn-w002").BMC()}
		require.NoError(f.t, f.Power().Do(fakes.AllowUnsafe(f.t.Context()), bmc, power.ActionOff))
		time.Sleep(2 * time.Minute) // until the Node is NotReady
	}
	tests := map[string]struct {
		workers int
		change  func(*workerFixture)
		want    []string
		kind    lifecycle.Kind
	}{
		"all":             {workers: 3, change: func(*workerFixture) {}, want: []string{"ncn-w002", "ncn-w003"}},
		"cordoned":        {workers: 3, change: cordon, want: []string{"ncn-w003"}},
		"not ready":       {workers: 3, change: turnOff, want: []string{"ncn-w003"}},
		"none is left":    {workers: 2, change: cordon, want: nil, kind: lifecycle.Timeout},
		"the only worker": {workers: 1, change: func(*workerFixture) {}, want: nil},
	}

	for name, tt := range tests {
		runOnWorkers(t, name, tt.workers, func(t *testing.T, f *workerFixture) {
			tt.change(f)
			r := f.recordPulls(nexusImage)

			f.requireOutcome(tt.kind, "nexus-images")
			require.Equal(t, tt.want, r.nodes())
		})
	}
}

// The error names node, image and the last line of each failed pull.
func TestFailedPullDoesNotStopTheOthers(t *testing.T) {
	runOnWorkers(t, "3 workers", 3, func(t *testing.T, f *workerFixture) {
		r := f.recordPulls(nexusImage, sidecarImage)
		// Each of the two workers fails to pull a different image.
		r.before = func(_ context.Context, node, image string) error {
			if (node == "ncn-w002") != (image == nexusImage) {
				return nil
			}
			return lifecycle.Internal.Errorf("%w", &lifecycle.ExitError{Status: 1, Stderr: "E1120 pulling\nFATA no\n"})
		}

		err := f.runAction(t.Context(), "nexus-images")

		require.ErrorAs(t, err, new(*lifecycle.ExitError))
		require.ErrorContains(t, err, "ncn-w002: cannot pull "+nexusImage+": exit status 1: FATA no")
		require.ErrorContains(t, err, "ncn-w003: cannot pull "+sidecarImage)
		require.NotContains(t, err.Error(), "E1120")
		require.Equal(t, map[string][]string{"ncn-w002": {sidecarImage}, "ncn-w003": {nexusImage}}, r.pulled)
	})
}

// Eight nodes pull at a time. A pull that hangs is tried again after ten minutes and a pause.
func TestPullsAreBounded(t *testing.T) {
	runOnWorkers(t, "21 workers", 21, func(t *testing.T, f *workerFixture) {
		f.task.Job = "job"
		r := f.recordPulls(nexusImage)
		var hangs sync.Once
		began := time.Now()
		atOnce := 0
		r.before = func(ctx context.Context, node, _ string) (err error) {
			r.mu.Lock()
			if time.Since(began) == 0 {
				atOnce++
			}
			r.mu.Unlock()
			if node == "ncn-w002" {
				hangs.Do(func() { <-ctx.Done() })
				return ctx.Err()
			}
			time.Sleep(time.Minute) // the duration of a pull
			return nil
		}

		f.requireOutcome(succeeds, "nexus-images")

		require.Equal(t, 8, atOnce)
		require.Len(t, r.pulled, 20)
		require.InDelta(t, 11, time.Since(began).Minutes(), 1)
	})
}

// In a job, a worker pulls again only after a failure, a boot, or before Nexus moves.
func TestWorkerPullsOncePerJob(t *testing.T) {
	runOnWorkers(t, "3 workers", 3, func(t *testing.T, f *workerFixture) {
		r := f.recordPulls(nexusImage)
		moveNexus := func(node string) {
			list, err := f.Kube().Pods(t.Context(), kube.PodQuery{Namespace: "nexus", Labels: "app=nexus"})
			require.NoError(t, err)
			for _, p := range list.Pods {
				f.Kubernetes().ChangePod(p.Ref(), func(p *kube.Pod) { p.Node = node })
			}
		}
		f.Kubernetes().AddPod(kube.Pod{
			Meta: kube.Meta{Namespace: "nexus", Name: "nexus-1", Labels: map[string]string{"app": "nexus"}},
			Node: "ncn-w003",
		})
		pull := func() []string {
			clear(r.pulled)
			f.requireOutcome(succeeds, "nexus-images")
			return r.nodes()
		}

		moveNexus("ncn-w003")
		all := []string{"ncn-w002", "ncn-w003"}
		require.Equal(t, all, pull())
		require.Equal(t, all, pull(), "outside a job")

		f.task.Job = "job"
		r.before = func(_ context.Context, node, _ string) error {
			if node == "ncn-w002" {
				return lifecycle.Internal
			}
			return nil
		}
		f.requireOutcome(lifecycle.Internal, "nexus-images")
		r.before = nil
		require.Equal(t, []string{"ncn-w002"}, pull(), "after a failure")
		require.Empty(t, pull())

		bmc := power.BMC{Host: f.Machine("ncn-w002").BMC()}
		for _, action := range []power.Action{power.ActionOff, power.ActionOn} {
			require.NoError(t, f.Power().Do(fakes.AllowUnsafe(t.Context()), bmc, action))
			time.Sleep(20 * time.Minute) // until the shutdown or boot has finished
		}
		require.Equal(t, []string{"ncn-w002"}, pull(), "after a boot")

		f.setNexusImages(nexusImage, sidecarImage)
		require.Equal(t, all, pull(), "another list of images")

		f.task.Job = "next"
		require.Equal(t, all, pull(), "another job")

		moveNexus(worker)
		require.Equal(t, all, pull(), "Nexus is about to move")
	})
}

// The pulls fail if they are canceled before all have begun, even if the running ones succeed.
func TestCanceledPullsFail(t *testing.T) {
	runOnWorkers(t, "2 workers", 2, func(t *testing.T, f *workerFixture) {
		ctx, cancel := context.WithCancel(t.Context())
		f.recordPulls(nexusImage, sidecarImage).before = func(context.Context, string, string) error {
			cancel()
			return nil
		}

		require.Equal(t, lifecycle.Canceled, lifecycle.KindOf(f.runAction(ctx, "nexus-images")))
	})
}

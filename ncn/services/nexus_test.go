package services_test

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/go-multierror"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/services"
)

func TestNexusImages(t *testing.T) {
	for name, tt := range map[string]struct {
		text string
		want []string
		kind lifecycle.Kind
		says string
	}{
		"some": {
			"a/b:1\r\n#c/d:1\n\n a/b:1 \nregistry.example.com:5000/x@sha256:" + strings.Repeat("a", 64),
			[]string{"a/b:1", "registry.example.com:5000/x@sha256:" + strings.Repeat("a", 64)}, "", "",
		},
		"empty":   {"\n# nothing\n", nil, lifecycle.NotFound, "no image"},
		"an flag": {"a/b:1\n--all", nil, lifecycle.Invalid, `"--all"`},
		"words":   {"a/b:1 c/d:1", nil, lifecycle.Invalid, "not an image reference"},
	} {
		t.Run(name, func(t *testing.T) {
			s, _ := newWorkerSite()
			s.putObject("", "v1", "configmaps", "nexus", "cray-precache-images", nil, map[string]any{
				"data": map[string]string{"images_to_cache": tt.text},
			})
			got, err := services.NexusImages(t.Context(), s)
			require.Empty(t, cmp.Diff(tt.want, got))
			if tt.kind == "" {
				require.NoError(t, err)
				return
			}
			require.ErrorIs(t, err, tt.kind)
			require.ErrorContains(t, err, tt.says)
			require.ErrorContains(t, err, "nexus/cray-precache-images")
		})
	}
}

func TestNexusImagesMissing(t *testing.T) {
	_, err := services.NexusImages(t.Context(), &workerSite{})
	require.ErrorIs(t, err, lifecycle.NotFound)
	require.ErrorContains(t, err, "deploy cray-precache-images")

	s, _ := newWorkerSite()
	s.fails = lifecycle.OpErrorf(lifecycle.Unavailable, "toy", "down")
	_, err = services.NexusImages(t.Context(), s)
	require.ErrorIs(t, err, lifecycle.Unavailable)

	_, err = services.NexusImages(t.Context(), nil)
	require.ErrorIs(t, err, lifecycle.Invalid)
}

// A worker on which Nexus could not start is passed over; one must remain.
func TestPullImagesSkipsUnschedulableWorkers(t *testing.T) {
	for name, tt := range map[string]struct {
		spoil func(*workerSite)
		want  []string
		says  []string
	}{
		"all":      {func(*workerSite) {}, []string{"ncn-w002", "ncn-w003"}, nil},
		"cordoned": {func(s *workerSite) { s.nodes[2].Unschedulable = true }, []string{"ncn-w003"}, nil},
		"not ready": {
			func(s *workerSite) { s.nodes[2].Conditions = workerReady("Unknown") }, []string{"ncn-w003"}, nil,
		},
		"a master of before": {func(s *workerSite) { s.nodes[3].Labels["node-role.kubernetes.io/master"] = "" },
			[]string{"ncn-w002"}, nil},
		"none left": {func(s *workerSite) {
			s.nodes[2].Unschedulable, s.nodes[3].Conditions = true, workerReady("False")
		}, nil, []string{"ncn-w002 is cordoned", "ncn-w003 is not ready"}},
		"alone": {func(s *workerSite) { s.nodes = s.nodes[:2] }, nil, []string{"none is in Kubernetes"}},
	} {
		t.Run(name, func(t *testing.T) {
			s, w := newWorkerSite()
			tt.spoil(s)
			err := services.PullImages(t.Context(), w.Worker, []string{workerImage})
			want := map[string][]string{}
			for _, n := range tt.want {
				want[n] = []string{workerImage}
			}
			require.Empty(t, cmp.Diff(want, s.pulled))
			if tt.want != nil {
				require.NoError(t, err)
				return
			}
			require.ErrorIs(t, err, lifecycle.Precondition)
			for _, says := range tt.says {
				require.ErrorContains(t, err, says)
			}
		})
	}
}

// Where there is one worker, Nexus waits for it.
func TestPullImagesOnlyWorker(t *testing.T) {
	s, w := newWorkerSite()
	s.nodes = s.nodes[:2]
	w.Inventory = workerInventory{
		"ncn-m001": {Name: "ncn-m001", Role: lifecycle.Master}, "ncn-w001": {Name: "ncn-w001", Role: lifecycle.Worker},
	}
	require.NoError(t, services.PullImages(t.Context(), w.Worker, []string{workerImage}))
	require.Empty(t, s.pulled)
}

func TestPullImagesRefused(t *testing.T) {
	s, w := newWorkerSite()
	require.ErrorIs(t, services.PullImages(t.Context(), w.Worker, nil), lifecycle.Invalid)
	require.ErrorIs(t, services.PullImages(t.Context(), w.Worker, []string{workerImage, "x\n"}), lifecycle.Invalid)
	delete(w.Inventory.(workerInventory), "ncn-w003")
	err := services.PullImages(t.Context(), w.Worker, []string{workerImage})
	require.ErrorIs(t, err, lifecycle.NotFound)
	require.ErrorContains(t, err, "ncn-w003")
	w.Exec = nil
	require.ErrorIs(t, services.PullImages(t.Context(), w.Worker, []string{workerImage}), lifecycle.Invalid)
	require.Empty(t, s.pulled)
}

// Every pull that failed is told, with node, image and the last line; the others go on.
func TestPullImagesFailed(t *testing.T) {
	s, w := newWorkerSite()
	s.run = func(_ context.Context, node lifecycle.Node, cmd lifecycle.Command) error {
		switch {
		case node.Name == "ncn-w002" && cmd.Args[0] == workerImage:
			return &lifecycle.Error{Op: "ssh", Host: node.Name, Kind: lifecycle.Internal, Err: &lifecycle.ExitError{
				Command: cmd.Name, Status: 1, Stderr: "E1120 pulling\nFATA pulling image: not found\n"}}
		case node.Name == "ncn-w003" && cmd.Args[0] == workerSidecar:
			return lifecycle.Errorf(lifecycle.Unavailable, "ssh", node.Name, "no route to host")
		}
		return nil
	}
	err := services.PullImages(t.Context(), w.Worker, []string{workerImage, workerSidecar})
	var all *multierror.Error
	require.ErrorAs(t, err, &all)
	require.Len(t, all.Errors, 2)
	require.ErrorContains(t, all.Errors[0],
		"ncn-w002: cannot pull "+workerImage+": exit status 1: FATA pulling image: not found")
	require.NotContains(t, all.Errors[0].Error(), "E1120")
	require.ErrorContains(t, all.Errors[1], "cannot pull "+workerSidecar)
	require.ErrorContains(t, all.Errors[1], "no route to host")
	var exit *lifecycle.ExitError
	require.ErrorAs(t, err, &exit)
	require.Empty(t, cmp.Diff(map[string][]string{"ncn-w002": {workerSidecar}, "ncn-w003": {workerImage}}, s.pulled))
}

// At most eight nodes pull at a time, and no pull takes longer than ten minutes.
func TestPullImagesBounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, w := newWorkerSite()
		for _, letter := range "abcdefghijklmnopqr" {
			n := s.nodes[2]
			n.Name = "ncn-w1" + string(letter)
			s.nodes = append(s.nodes, n)
			w.Inventory.(workerInventory)[n.Name] = lifecycle.Node{Name: n.Name}
		}
		var now, most atomic.Int32
		s.run = func(ctx context.Context, node lifecycle.Node, _ lifecycle.Command) error {
			most.Store(max(most.Load(), now.Add(1)))
			defer now.Add(-1)
			if node.Name == "ncn-w002" {
				<-ctx.Done()
				return ctx.Err()
			}
			time.Sleep(time.Minute)
			return nil
		}
		start := time.Now()
		err := services.PullImages(t.Context(), w.Worker, []string{workerImage})
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, "ncn-w002: cannot pull "+workerImage+": not done after 10m0s")
		require.Equal(t, 10*time.Minute, time.Since(start))
		require.EqualValues(t, 8, most.Load())
		require.Len(t, s.pulled, 19)
	})
}

// In a job, a worker pulls again only after a failure, a boot, or before Nexus moves.
func TestPullImagesOncePerJob(t *testing.T) {
	s, w := newWorkerSite()
	job, images := jobscope.New(t.Context()), []string{workerImage}
	pull := func(ctx context.Context) []string {
		clear(s.pulled)
		require.NoError(t, services.PullImages(ctx, w.Worker, images))
		return slices.Sorted(maps.Keys(s.pulled))
	}
	all := pull(t.Context())
	require.Greater(t, len(all), 1)
	require.Equal(t, all, pull(t.Context()), "outside a job")

	s.run = func(_ context.Context, node lifecycle.Node, _ lifecycle.Command) error {
		if node.Name == "ncn-w002" {
			return lifecycle.Unavailable
		}
		return nil
	}
	require.Error(t, services.PullImages(job, w.Worker, images))
	s.run = nil
	require.Equal(t, []string{"ncn-w002"}, pull(job), "after a failure")
	require.Empty(t, pull(job))

	s.nodes[slices.IndexFunc(s.nodes, func(n kube.Node) bool { return n.Name == "ncn-w002" })].BootID = "another"
	require.Equal(t, []string{"ncn-w002"}, pull(job), "after a boot")
	images = append(images, workerSidecar)
	require.Equal(t, all, pull(job), "another list of images")

	nexus := workerPod("nexus", "nexus-1", "ncn-w002", nil)
	nexus.Labels = map[string]string{"app": "nexus"}
	s.pods = append(s.pods, nexus)
	require.Empty(t, pull(job), "Nexus stays where it is")
	s.pods[len(s.pods)-1].Node = w.Node.Name
	require.Equal(t, all, pull(job), "Nexus is about to move")
}

func TestPullImagesCanceled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, w := newWorkerSite()
		ctx, cancel := context.WithCancel(t.Context())
		s.run = func(ctx context.Context, _ lifecycle.Node, _ lifecycle.Command) error {
			cancel()
			<-ctx.Done()
			return ctx.Err()
		}
		err := services.PullImages(ctx, w.Worker, []string{workerImage, workerSidecar})
		require.ErrorIs(t, err, lifecycle.Canceled)
		require.Empty(t, s.pulled)
	})
}

// PullImages fails when it is stopped before all pulls have begun, even if the running pulls
// succeed.
func TestPullImagesCanceledBetween(t *testing.T) {
	s, w := newWorkerSite()
	ctx, cancel := context.WithCancel(t.Context())
	s.run = func(context.Context, lifecycle.Node, lifecycle.Command) error {
		cancel()
		return nil
	}
	require.ErrorIs(t, services.PullImages(ctx, w.Worker, []string{workerImage, workerSidecar}), lifecycle.Canceled)
}

func FuzzImages(f *testing.F) {
	for _, seed := range []string{
		workerImage, "a", "a:1", "#x\n\na/b", "--help", "a b", "host:5000/a@sha256:" + strings.Repeat("0", 64), "a//b",
		"A/b", "a:1;reboot",
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		images, err := services.ParseImages(text)
		if err != nil {
			require.Empty(t, images)
			require.ErrorIs(t, err, lifecycle.Invalid)
			return
		}
		for _, image := range images {
			require.NoError(t, services.CheckImage(image))
			require.NotContains(t, "-#", image[:1])
			require.False(t, strings.ContainsAny(image, " \t\r\n\x00;&|$`'\"\\<>()"), "%q", image)
		}
	})
}

package disruptions_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

func withWorkers(count int) fakes.Layout {
	return fakes.Layout{Kubeadm: true, Masters: 3, Workers: count}
}

func workerNames(count int) (names []string) {
	for i := range count {
		names = append(names, fmt.Sprint("worker", i+1))
	}
	return names
}

// addLatency delays every call to the cluster, so that concurrent callers interleave.
func addLatency(f *rig.Fixture) {
	f.OnCall(func(fakes.Call) error {
		time.Sleep(20 * time.Millisecond)
		return nil
	}, nil)
}

// allAtOnce is the gap with which callEach starts all calls together.
const allAtOnce time.Duration = 0

// callEach calls f for all nodes, in goroutines that begin gap apart.
func callEach(nodes []string, gap time.Duration, f func(node string) error) error {
	errs := make([]error, len(nodes))
	var callers sync.WaitGroup
	for i, node := range nodes {
		callers.Go(func() {
			time.Sleep(time.Duration(i) * gap)
			errs[i] = f(node)
		})
	}
	callers.Wait()
	return errors.Join(errs...)
}

// cutOffKube is a client that can lose access to the lock table.
type cutOffKube struct {
	kube.API
	isCut atomic.Bool
}

func (c *cutOffKube) Objects(ctx context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	if c.isCut.Load() {
		return nil, lifecycle.Unavailable.Errorf("no route to host")
	}
	return c.API.Objects(ctx, q)
}

// flakyKube fails one read of the lock table.
type flakyKube struct {
	kube.API
	left atomic.Int32 // counts down to the read that fails
}

func (k *flakyKube) Objects(ctx context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	if q.Name == disruption.Name && k.left.Add(-1) == 0 {
		return nil, lifecycle.Unavailable.Errorf("etcdserver: leader changed")
	}
	return k.API.Objects(ctx, q)
}

// fewSuites leaves one suite out of the default ones.
type fewSuites struct{ ncn.Tester }

func (f fewSuites) Suites(t ncn.Task) []string {
	suites := slices.Clone(f.Tester.Suites(t))
	return slices.DeleteFunc(suites, func(s string) bool { return s == "ncn-healthcheck-worker" })
}

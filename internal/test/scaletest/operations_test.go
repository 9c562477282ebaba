package scaletest_test

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

var operations = flag.Int("scale.operations", 0, "the number of workers in TestCostOfParallelOperations")

func TestParallelOperationsAreAsFastAsOneJob(t *testing.T) {
	f := fleet{workers: 9, limit: 3, latency: 20 * time.Millisecond}

	ofJob := f.measure(t, f.rebootByJob)
	ofOperations := f.measure(t, f.rebootByOperations)

	require.InDelta(t, 1, ofOperations.took.Seconds()/ofJob.took.Seconds(), 0.1, "ratio of the durations")
}

// `make -C internal/test bench` prints the figures.
func TestCostOfParallelOperations(t *testing.T) {
	if *operations == 0 {
		t.Skip("needs -scale.operations")
	}

	for _, latency := range []time.Duration{20 * time.Millisecond, 0} {
		t.Run(latency.String(), func(t *testing.T) {
			f := fleet{workers: *operations, limit: 10, latency: latency}
			title := fmt.Sprintf("reboots of %d workers, %v per call", f.workers, latency)

			ofJob := f.measure(t, f.rebootByJob)
			t.Logf("%s, one job: %v", title, ofJob)

			ofOperations := f.measure(t, f.rebootByOperations)
			t.Logf("%s, operations: %v; ratio %.3f (target: 1.1)", title, ofOperations,
				ofOperations.took.Seconds()/ofJob.took.Seconds())
		})
	}
}

// fleet is a cluster whose workers all reboot.
type fleet struct {
	workers, limit int
	latency        time.Duration // of each call to Kubernetes
}

func (f fleet) rebootByJob(t *testing.T, site *ncn.Site) {
	spec := ncn.Spec{Op: ncn.OpReboot, Hosts: workerNames(f.workers)}
	spec.Policy.MaxConcurrent = f.limit
	require.NoError(t, job.New(site.Journal, ncn.Kind(site)).Run(t.Context(), spec))
}

func (f fleet) rebootByOperations(t *testing.T, site *ncn.Site) {
	site.Limits.MaxUnavailable = f.limit
	var callers sync.WaitGroup
	for _, host := range workerNames(f.workers) {
		callers.Go(func() { assert.NoError(t, ncn.Reboot(t.Context(), site.Host(host))) })
	}
	callers.Wait()
}

func (f fleet) measure(t *testing.T, reboot func(*testing.T, *ncn.Site)) (cost lockTableCost) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: f.workers})
		cluster.OnCall(func(c fakes.Call) error {
			if strings.HasPrefix(string(c.Op), "kube.") {
				time.Sleep(f.latency)
			}
			return nil
		}, nil)
		site := cluster.Site()
		site.Kube = &lockTableMeter{API: site.Kube, cost: &cost}

		began := time.Now()
		reboot(t, site)
		cost.took = time.Since(began)
	})
	return cost
}

// lockTableCost is the traffic of the lock table.
type lockTableCost struct {
	took                     time.Duration // simulated
	reads, writes, conflicts int
	maxBytes                 int
}

func (c lockTableCost) String() string {
	rate := func(count int) float64 { return float64(count) / c.took.Seconds() }
	return fmt.Sprintf("%v; per second %.1f reads, %.2f writes and %.2f conflicts; at most %d KiB",
		c.took.Round(time.Second), rate(c.reads), rate(c.writes), rate(c.conflicts), c.maxBytes>>10)
}

// lockTableMeter counts the reads and writes of the lock table.
type lockTableMeter struct {
	kube.API
	mu   sync.Mutex
	cost *lockTableCost
}

func (m *lockTableMeter) Objects(ctx context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	if q.Name == disruption.Name {
		m.mu.Lock()
		m.cost.reads++
		m.mu.Unlock()
	}
	return m.API.Objects(ctx, q)
}

func (m *lockTableMeter) UpdateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	err := m.API.UpdateObject(ctx, q, manifest)

	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case q.Name != disruption.Name:
	case err != nil:
		m.cost.conflicts++
	default:
		m.cost.writes++
		m.cost.maxBytes = max(m.cost.maxBytes, len(manifest))
	}
	return err
}

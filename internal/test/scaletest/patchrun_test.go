package scaletest_test

import (
	"context"
	"flag"
	"fmt"
	"os"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

var simulatesPatchRun = flag.Bool("scale.patch", false, "simulate a patch run of 100 standalone hosts")

// The machines' own times.
const (
	refreshTime  = 3 * time.Second  // of the package lists
	downloadTime = 40 * time.Second // includes one refresh
	installTime  = 50 * time.Second
	bootTime     = 100 * time.Second // from the reboot command until the services are up
)

// The groups go in this order, and the databases one at a time.
var patchGroups = []struct {
	name  string
	hosts int
}{{"db", 4}, {"app", 36}, {"web", 60}}

const patchedHosts = 100

// patchScenario is a monthly patch run. Unless the hosts are current, two of five need a reboot.
type patchScenario struct {
	width      int
	areCurrent bool
}

type patchTimes struct {
	total  time.Duration
	outage time.Duration // a host's mean time outside the load balancer
}

func (p patchTimes) String() string {
	return fmt.Sprintf("%.0f s (%.0f s out of service)", p.total.Seconds(), p.outage.Seconds())
}

// TestPatchRunKeepsUpWithAnsible runs the built-in action patch on fake hosts, in simulated time.
// Ansible does not run: its figures are a model.
func TestPatchRunKeepsUpWithAnsible(t *testing.T) {
	if !*simulatesPatchRun {
		t.Skip("needs -scale.patch")
	}

	tests := []struct {
		name      string
		scenario  patchScenario
		playWaits time.Duration // after each batch, as we do after each host
		goal      float64
	}{
		{"ten at a time", patchScenario{width: 10}, 0, 1},
		{"one at a time and the play waits a minute", patchScenario{width: 1}, time.Minute, 0.85},
		{"no updates", patchScenario{width: 10, areCurrent: true}, 0, 0.5},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			own, play := tt.scenario.simulate(t), tt.scenario.modelPlay(tt.playWaits)

			ratio := own.total.Seconds() / play.total.Seconds()
			t.Logf("patch run: %s: %v; model of Ansible: %v; ratio %.2f (goal: %.2f)",
				tt.name, own, play, ratio, tt.goal)
			assert.Less(t, ratio, tt.goal)
			assert.LessOrEqual(t, own.outage, play.outage, "time out of service")
		})
	}
}

func (s patchScenario) needsReboot(host int) bool { return !s.areCurrent && host%5 < 2 }

// busyTime returns how long a play keeps a host busy.
func (s patchScenario) busyTime(host int) time.Duration {
	switch {
	case s.areCurrent:
		return refreshTime
	case s.needsReboot(host):
		return downloadTime + installTime + bootTime
	}
	return downloadTime + installTime
}

// modelPlay calculates the times of a play with "serial", enough forks and the default strategy,
// whose batches wait for their slowest host.
func (s patchScenario) modelPlay(wait time.Duration) (times patchTimes) {
	const overhead = 4 * time.Second // estimated from bench-ansible
	host := 0
	for _, group := range patchGroups {
		width := s.width
		if group.name == "db" {
			width = 1
		}
		for batch := range slices.Chunk(make([]struct{}, group.hosts), width) {
			var slowest time.Duration
			for range batch {
				slowest = max(slowest, s.busyTime(host))
				host++
			}
			length := slowest + wait + overhead
			times.total += length
			times.outage += length * time.Duration(len(batch)) / patchedHosts
		}
	}
	return times
}

// timedBalancer adds up the time that hosts spend outside a load balancer.
type timedBalancer struct {
	mu     sync.Mutex
	leftAt map[string]time.Time
	sum    time.Duration
}

func (b *timedBalancer) leaveOrJoin(_ context.Context, task ncn.Task) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if task.Phase == ncn.BeforeDisruption {
		b.leftAt[task.Node.Name] = time.Now()
	} else {
		b.sum += time.Since(b.leftAt[task.Node.Name])
	}
	return nil
}

func (s patchScenario) simulate(t *testing.T) (times patchTimes) {
	layout := fakes.Layout{
		Standalone: patchedHosts, NoBMC: true, Groups: map[string]string{},
		// A boot from the disk takes an eighth of Boot.
		PowerDelay: 3 * time.Second, POST: bootTime - 33*time.Second, Boot: 4 * time.Minute,
	}
	var hosts []string
	for _, group := range patchGroups {
		for range group.hosts {
			host := fmt.Sprint("host", len(hosts)+1)
			hosts = append(hosts, host)
			layout.Groups[host] = group.name
		}
	}
	if _, err := os.Stat("/dev/shm"); err == nil {
		t.Setenv("TMPDIR", "/dev/shm") // for the lock table, whose writes would wait for the disk
	}

	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, layout)
		for i, host := range hosts {
			updates := fakes.Updates{Refresh: refreshTime, Download: downloadTime - refreshTime, Install: installTime}
			if !s.areCurrent {
				updates.Pending, updates.NeedsReboot = []string{"openssl"}, s.needsReboot(i)
			}
			cluster.Machine(host).SetUpdates(updates)
		}
		balancer := &timedBalancer{leftAt: map[string]time.Time{}}
		site := cluster.Site()
		site.Limits.MaxUnavailable = s.width
		site.Groups = map[string]ncn.Group{
			"db": {OneAtATime: true}, "app": {After: []string{"db"}}, "web": {After: []string{"app"}},
		}
		site.Actions = []ncn.Action{
			{Name: "lb-leave", Phase: ncn.BeforeDisruption, Applies: ncn.Always, Do: ncn.Func(balancer.leaveOrJoin)},
			{Name: "lb-join", Phase: ncn.Returned, Applies: ncn.Always, Do: ncn.Func(balancer.leaveOrJoin)},
		}
		spec := ncn.Spec{
			Op: ncn.OpMaintain, Hosts: hosts, RebootIf: ncn.RebootRequired,
			Actions: []ncn.Use{{Name: ncn.Patch}}, Policy: rollout.Policy{MaxConcurrent: s.width},
		}
		time.Sleep(time.Hour) // so that no host has just booted
		began := time.Now()

		require.NoError(t, job.New(site.Journal, ncn.Kind(site)).Run(t.Context(), spec))

		times = patchTimes{total: time.Since(began), outage: balancer.sum / patchedHosts}
		for i, host := range hosts {
			require.Empty(t, cluster.Machine(host).Updates().Pending, host)
			require.Equal(t, s.needsReboot(i), cluster.Machine(host).BootCount() == 2, host)
		}
	})
	return times
}

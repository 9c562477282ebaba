package rig

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/ncnkit/lifecycle/fakes"
)

// CSM returns a layout with three nodes of each role.
func CSM(release fakes.Release) fakes.Layout {
	return fakes.Layout{Release: release, Masters: 3, Workers: 3, Storage: 3}
}

// CSMWithSpares is like [CSM], with a fourth worker and a fourth storage node.
func CSMWithSpares(release fakes.Release) fakes.Layout {
	return fakes.Layout{Release: release, Masters: 3, Workers: 4, Storage: 4}
}

// Run runs test on a new fake cluster with a fake clock. The test fails if it violates an
// invariant, or injects a fault that is never triggered.
func Run(t *testing.T, layout fakes.Layout, test func(*testing.T, *Fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		hasCSM := !layout.Kubeadm && layout.Standalone == 0
		test(t, newFixture(t, fakes.NewCluster(t, layout), hasCSM))
	})
}

// Subtest is [Run] in a subtest.
func Subtest(t *testing.T, name string, layout fakes.Layout, test func(*testing.T, *Fixture)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { Run(t, layout, test) })
}

// PollLessOften saves CPU time: the site polls once a minute, and gives up validating a node after
// 3 minutes.
func (f *Fixture) PollLessOften() {
	f.Site.PollInterval = time.Minute
	f.Site.Timeouts.Validation = 3 * time.Minute
}

// RunOnNode runs the test for one node, in a CSM cluster that has a spare storage node.
func RunOnNode(t *testing.T, release fakes.Release, name string, test func(*testing.T, *NodeFixture)) {
	Run(t, fakes.Layout{Release: release, Masters: 3, Workers: 3, Storage: 4}, func(t *testing.T, f *Fixture) {
		test(t, &NodeFixture{Fixture: *f, Name: name, Machine: f.Machine(name)})
	})
}

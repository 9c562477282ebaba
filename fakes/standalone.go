package fakes

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// chooseLockFile returns an unused path if the site has no Kubernetes, and otherwise "". The first
// lock creates the file and its directory.
func (c *Cluster) chooseLockFile() string {
	needsKubernetes := func(m *Machine) bool { return m.node.Role != lifecycle.Standalone }
	if c.layout.Standalone == 0 || slices.ContainsFunc(c.sortedMachines(), needsKubernetes) {
		return ""
	}
	return filepath.Join(os.TempDir(), "lifecycle-fakes-"+rand.Text(), "maintenance-locks.json")
}

func (c *Cluster) removeLockFile() {
	if c.lockFile != "" {
		_ = os.RemoveAll(filepath.Dir(c.lockFile)) // A leftover is no reason to fail the test.
	}
}

func (c *Cluster) configureStandaloneSite(site *ncn.Site) {
	site.Kube = nil
	site.Etcd = nil
	site.LockFile = c.lockFile
	if c.layout.NoBMC {
		site.Power = nil
	}
}

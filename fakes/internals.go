package fakes

import "github.com/ncnkit/lifecycle/internal/fakemodel/simenv"

// clusterInternals and machineInternals have the methods that package fakeaccess offers to the
// servers and tests of this module.
type (
	clusterInternals struct{ *Cluster }
	machineInternals struct{ *Machine }
)

// Internals is for the network servers of this module. Other modules cannot import the key.
func (c *Cluster) Internals(simenv.Key) clusterInternals { return clusterInternals{c} }

// Internals is for the network servers of this module. Other modules cannot import the key.
func (m *Machine) Internals(simenv.Key) machineInternals { return machineInternals{m} }

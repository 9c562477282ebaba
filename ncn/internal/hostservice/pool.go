package hostservice

import "slices"

// ListServing returns the services that start at boot and run, except those in a restart loop.
func (s Sample) ListServing() []string {
	return slices.DeleteFunc(s.NewBaseline().Running, func(name string) bool { return !isService(name) })
}

// Serves reports whether a service runs outside a restart loop, or its socket can start it again.
func (s Sample) Serves(name string) bool {
	unit := s.units[name]
	return unit.isIdle() || unit.isRunning() && !unit.keepsRestarting(restartLoopPeriod)
}

// HasFailed reports whether a service has failed, or is in a restart loop.
func (s Sample) HasFailed(name string) bool {
	unit := s.units[name]
	return unit.hasFailed() || unit.isRunning() && unit.keepsRestarting(restartLoopPeriod)
}

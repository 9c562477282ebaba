package fakes

import (
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
)

// Downtime returns how long a Deployment, StatefulSet or DaemonSet has been without a ready pod, in
// total. A pod stops counting as soon as it is evicted or deleted, or its machine goes down or is
// wiped, even if Kubernetes has not noticed yet.
//
// The measurement starts when the workload first has a ready pod. An open outage counts until now,
// and an instantaneous one as a nanosecond, so 0 means that the workload was never down. Downtime
// fails the test if the cluster has no such workload, or if it was never up.
func (c *Cluster) Downtime(tb TB, namespace, name string) time.Duration {
	tb.Helper()
	return c.measureWorkload(namespace, name).total(tb)
}

// AssertNoDowntime fails the test if the workload has ever been down; see [Cluster.Downtime].
func (c *Cluster) AssertNoDowntime(tb TB, namespace, name string) {
	tb.Helper()
	c.measureWorkload(namespace, name).assertZero(tb)
}

// Downtime returns how long a unit of [Machine.SetUnit] or [Machine.AddService] has not been
// active, in total. That includes the time in which the machine is off, rebooting or wiped, or
// [Machine.SetServiceEnabled] or, in the lab, systemctl has stopped the unit. The suffix ".service"
// is optional.
//
// The rules of [Cluster.Downtime] apply. A restart by SetUnit or systemctl, and the crashes of
// [Unit].CrashInterval, are instantaneous outages.
func (m *Machine) Downtime(tb TB, unit string) time.Duration {
	tb.Helper()
	return m.measureUnit(unit).total(tb)
}

// AssertNoDowntime fails the test if the unit has ever been down; see [Machine.Downtime].
func (m *Machine) AssertNoDowntime(tb TB, unit string) {
	tb.Helper()
	m.measureUnit(unit).assertZero(tb)
}

// measurement is the downtime of a workload or a unit so far.
type measurement struct {
	subject  string
	problem  string // why there is no result; completes the subject
	downtime time.Duration
	isDown   bool
}

func newMeasurement(subject string, a simenv.Availability, now time.Time) measurement {
	if !a.WasEverUp() {
		return measurement{subject: subject, problem: "was never up"}
	}
	return measurement{subject: subject, downtime: a.Downtime(now), isDown: a.IsDown()}
}

func (r measurement) total(tb TB) time.Duration {
	tb.Helper()
	if r.problem != "" {
		tb.Errorf("cannot measure the downtime: %s %s", r.subject, r.problem)
	}
	return r.downtime
}

func (r measurement) assertZero(tb TB) {
	tb.Helper()
	switch downtime := r.total(tb); {
	case r.isDown:
		tb.Errorf("%s was down for %v, and is still down", r.subject, downtime)
	case downtime > 0:
		tb.Errorf("%s was down for %v", r.subject, downtime)
	}
}

func (c *Cluster) measureWorkload(namespace, name string) measurement {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()

	subject := "the workload " + namespace + "/" + name
	switch found := c.kube.WorkloadAvailability(namespace, name); len(found) {
	case 0:
		return measurement{subject: subject, problem: "does not exist; add it with AddWorkload"}
	case 1:
		return newMeasurement(subject, found[0], c.clock.Now())
	}
	return measurement{subject: subject, problem: "was added more than once; give each workload its own name"}
}

func (m *Machine) measureUnit(name string) measurement {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()

	name = m.resolveUnitName(name)
	subject := name + " on " + m.node.Name
	availability := m.unitAvailability[name]
	if availability == nil {
		return measurement{subject: subject, problem: "does not exist; add it with SetUnit or AddService"}
	}

	result := newMeasurement(subject, *availability, m.cluster.clock.Now())
	// Crashes are computed from the clock, because their timers would never run out.
	if m.listUnitStates()[name].restarts > 0 {
		result.downtime = max(result.downtime, time.Nanosecond)
	}
	return result
}

// resolveUnitName returns the name under which the test has added a unit, because systemctl takes
// "nginx" for "nginx.service" (systemctl(1), "Parameter Syntax"). It returns other names unchanged.
func (m *Machine) resolveUnitName(name string) string {
	for _, known := range []string{withUnitSuffix(name), strings.TrimSuffix(name, ".service")} {
		if m.unitAvailability[known] != nil {
			return known
		}
	}
	return name
}

// NoteUnitCommand counts the downtime from "systemctl start", "stop" or "restart". These commands
// have no other effect.
func (m machineInternals) NoteUnitCommand(verb, unit string) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()

	unit = m.resolveUnitName(unit)
	if m.stoppedUnits == nil {
		m.stoppedUnits = map[string]bool{}
	}
	m.stoppedUnits[unit] = verb != "start"
	m.updateUnitAvailability()
	m.stoppedUnits[unit] = verb == "stop"
	m.updateUnitAvailability()
}

// watchUnit starts to measure a unit's downtime. An installed unit is about to be restarted.
func (m *Machine) watchUnit(name string) {
	if m.unitAvailability == nil {
		m.unitAvailability = map[string]*simenv.Availability{}
	}
	if m.unitAvailability[name] == nil {
		m.unitAvailability[name] = &simenv.Availability{}
	}
	delete(m.stoppedUnits, name)
	m.unitAvailability[name].Set(false, m.cluster.clock.EventTime())
}

// updateUnitAvailability must be called after each change that may start or stop a unit.
func (m *Machine) updateUnitAvailability() {
	if len(m.unitAvailability) == 0 {
		return
	}

	hasSystem := m.up && m.files[wipedMark] == nil
	states := m.listUnitStates()
	for name, availability := range m.unitAvailability {
		state, isInstalled := states[name]
		isActive := isInstalled && state.subState != "dead" && state.subState != "failed"
		isStopped := m.disabled[name] || m.stoppedUnits[name]
		availability.Set(hasSystem && isActive && !isStopped, m.cluster.clock.EventTime())
	}
}

// beginOutages records that the machine has stopped or is being wiped.
func (m *Machine) beginOutages() {
	m.updateUnitAvailability()
	m.cluster.kube.HandleContainerLoss(m.node.Name)
}

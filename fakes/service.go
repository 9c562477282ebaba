package fakes

import (
	"bytes"
	"io/fs"
	"path"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/power"
)

// Service is a database that systemd runs outside Kubernetes. It imitates Debian's Redis with
// default settings (redis.conf, "SNAPSHOTTING"): it keeps its data in memory, loads dump.rdb when
// it starts, and writes that file when it stops. It does not start if the file is damaged, or if
// its directory belongs to another user. Its methods are safe for concurrent use.
//
// Every later image has the service too, and starts it at boot with an empty directory. The
// service's user ID differs in each installation, because Debian assigns such IDs in order.
type Service struct {
	machine   *Machine
	unit, dir string

	generation  int  // the last installation that has the unit
	isInImage   bool // new installations get the unit
	isRunning   bool
	hasFailed   bool // the last start has failed
	startedAt   time.Time
	data        string
	isSuspended bool // services.sh has stopped it in this boot
	hangsOnStop bool
	wasKilled   bool // the unit has Result=timeout
}

// dumpHeader starts every valid dump, as in Redis's RDB format.
const dumpHeader = "REDIS"

// AddService installs and starts a service with an absolute data directory. The machine must be up.
func (m *Machine) AddService(unit, dir string) *Service {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()

	s := &Service{machine: m, unit: withUnitSuffix(unit), dir: path.Clean(dir), isInImage: true}
	m.services = append(m.services, s)
	m.watchUnit(s.unit)
	if m.up {
		s.install()
		_ = s.start() // A failure shows in Data.
	}
	return s
}

// Data returns what the service has in memory. The error is Unavailable if it is not running.
func (s *Service) Data() (data string, err error) {
	err = s.whileRunning(func() { data = s.data })
	return data, err
}

// SetData replaces what the service has in memory. The error is Unavailable if it is not running.
func (s *Service) SetData(data string) error {
	return s.whileRunning(func() { s.data = data })
}

// Start simulates "systemctl start". The error is Precondition if the service fails.
func (s *Service) Start() error {
	s.machine.cluster.mu.Lock()
	defer s.machine.cluster.mu.Unlock()
	s.machine.cluster.clock.RunDueTimers()
	return s.start()
}

// Stop simulates "systemctl stop".
func (s *Service) Stop() {
	_ = s.whileRunning(s.stop) // Stopping a stopped unit succeeds.
}

// SetHangsOnStop sets whether the service exceeds its TimeoutStopSec, so that it is killed without
// saving its data. As in systemd 252, the stop still succeeds (systemd.service(5)).
func (s *Service) SetHangsOnStop(hangs bool) {
	s.machine.cluster.mu.Lock()
	defer s.machine.cluster.mu.Unlock()
	s.hangsOnStop = hangs
}

// RemoveFromImage removes the service from later installations.
func (s *Service) RemoveFromImage() {
	s.machine.cluster.mu.Lock()
	defer s.machine.cluster.mu.Unlock()
	s.isInImage = false
}

func (s *Service) whileRunning(do func()) error {
	s.machine.cluster.mu.Lock()
	defer s.machine.cluster.mu.Unlock()
	s.machine.cluster.clock.RunDueTimers()
	if !s.isRunning {
		return lifecycle.Unavailable.Errorf("%s is not running on %s", s.unit, s.machine.node.Name)
	}
	do()
	return nil
}

func (s *Service) isInstalled() bool { return s.generation == s.machine.generation }
func (s *Service) uid() int          { return 100 + s.generation }

func (s *Service) install() {
	s.generation = s.machine.generation
	s.machine.mkdirAll(s.dir, 0o755)
	s.machine.files[s.dir] = &File{
		Mode:    fs.ModeDir | 0o750,
		UID:     s.uid(),
		GID:     s.uid(),
		ModTime: s.machine.cluster.clock.EventTime(),
	}
}

func (s *Service) start() error {
	if s.isRunning {
		return nil
	}
	if !s.machine.up || !s.isInstalled() {
		return lifecycle.Precondition.Errorf("%s is not available on %s", s.unit, s.machine.node.Name)
	}

	s.wasKilled = false
	defer func() { s.hasFailed = !s.isRunning }()
	if dir := s.machine.files[s.dir]; dir == nil || dir.UID != s.uid() {
		return lifecycle.Precondition.Errorf("%s cannot open %s", s.unit, s.dir)
	}

	data, isValid := []byte(nil), true
	if dump := s.machine.files[s.dir+"/dump.rdb"]; dump != nil {
		data, isValid = bytes.CutPrefix(dump.Data, []byte(dumpHeader))
	}
	if !isValid {
		return lifecycle.Precondition.Errorf("%s cannot load %s/dump.rdb", s.unit, s.dir)
	}

	s.isRunning = true
	s.startedAt = s.machine.cluster.clock.EventTime()
	s.data = string(data)
	s.machine.updateUnitAvailability()
	return nil
}

func (s *Service) stop() {
	if !s.isRunning {
		return
	}
	s.isRunning = false
	s.machine.updateUnitAvailability()
	s.wasKilled = s.hangsOnStop
	if !s.wasKilled && s.machine.files[s.dir] != nil {
		s.machine.files[s.dir+"/dump.rdb"] = &File{
			Mode:    0o660,
			Data:    []byte(dumpHeader + s.data),
			UID:     s.uid(),
			GID:     s.uid(),
			ModTime: s.machine.cluster.clock.EventTime(),
		}
	}
}

// bootServices starts the machine's services, and first installs them on a new system.
func (m *Machine) bootServices() {
	m.bootUnits()
	for _, s := range m.services {
		if s.isInImage && !s.isInstalled() {
			s.install()
		}
		_ = s.start() // A boot does not depend on them.
	}
	m.updateUnitAvailability()
}

// endServices ends the services with their boot. They save their data unless the power was cut.
func (m *Machine) endServices() {
	for _, s := range m.services {
		if m.power == power.On {
			s.stop()
		}
		s.isRunning, s.isSuspended = false, false
	}
}

func withUnitSuffix(unit string) string { return strings.TrimSuffix(unit, ".service") + ".service" }

package fakes

import (
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/pathtree"
)

// runServicesScript simulates services.sh.
func (m *Machine) runServicesScript(args []string, stdout, stderr io.Writer) error {
	if args[0] == "start" {
		return m.startServices(strings.Fields(args[1]), stdout, stderr)
	}

	s := m.findService(args[1])
	dir := args[2]
	switch {
	case args[0] == "status":
		m.printUnitState(s, stdout)
		m.printDataDir(dir, stdout)
	case s == nil:
	case args[0] == "stop":
		s.isSuspended = s.isSuspended || s.isRunning
		s.stop()
		s.printIfKilled(stdout)
	case args[0] == "chown":
		m.renumberFiles(dir, s.uid())
	}
	return nil
}

// HasSlurmd reports whether Slurm's node daemon is installed.
func (m machineInternals) HasSlurmd() bool {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	return m.hasSlurmd()
}

func (m *Machine) hasSlurmd() bool { return m.findService("slurmd") != nil }

// findService returns the installed service with that unit, or nil.
func (m *Machine) findService(unit string) *Service {
	for _, s := range m.services {
		if s.unit == withUnitSuffix(unit) && s.isInstalled() {
			return s
		}
	}
	return nil
}

func (m *Machine) startServices(units []string, stdout, stderr io.Writer) (failure error) {
	for _, s := range m.services {
		s.printIfKilled(stdout)
		isWanted := s.isSuspended || slices.Contains(units, s.unit)
		s.isSuspended = false
		if !isWanted || !s.isInstalled() {
			continue
		}
		if err := s.start(); err != nil {
			fmt.Fprintf(stderr, "Job for %s failed because the control process exited with error code.\n", s.unit)
			failure = &exitError{1}
		}
	}
	return failure
}

func (s *Service) printIfKilled(w io.Writer) {
	if s.isSuspended && s.wasKilled {
		fmt.Fprintln(w, "killed", s.unit)
	}
}

func (m *Machine) renumberFiles(dir string, uid int) {
	if m.files[dir] == nil || m.files[dir].UID == 0 {
		return
	}

	old := m.files[dir].UID
	for _, name := range m.filesUnder(dir) {
		switch f := m.files[name]; f.UID {
		case old:
			f.UID, f.GID = uid, uid
		case uid:
			f.UID, f.GID = old, old
		}
	}
}

func (m *Machine) printUnitState(s *Service, w io.Writer) {
	if s == nil {
		return
	}

	state := "stopped"
	switch {
	case s.isRunning:
		state = fmt.Sprintf("running %.0f", m.cluster.clock.Now().Sub(s.startedAt).Seconds())
	case s.isSuspended:
		state = "suspended"
	}
	fmt.Fprintf(w, "unit %s %s\naffects %[1]s\n", s.unit, state)
}

func (m *Machine) printDataDir(dir string, w io.Writer) {
	if dir == "" {
		return
	}

	if len(m.filesUnder(m.resolveSymlinks(dir))) > 1 {
		fmt.Fprintln(w, "data UNKNOWN UNKNOWN") // The machine has no account names.
	}
	if f := m.files[dir]; f != nil && f.Mode&fs.ModeSymlink != 0 {
		fmt.Fprintln(w, "link")
	}

	for _, disk := range m.devices.Disks {
		disk.WalkTree(func(d *blockdev.Device) {
			if d.Mount != "" && pathtree.IsWithin(d.Mount, dir) {
				fmt.Fprintln(w, "mount", d.Mount)
			}
		})
	}

	for _, name := range slices.Sorted(maps.Keys(m.files)) {
		if suffix, ok := strings.CutPrefix(name, dir+".replaced-"); ok && !strings.Contains(suffix, "/") {
			fmt.Fprintln(w, "replaced", name)
		}
	}
}

// printFileUsers simulates file-users.sh. Redis works in its directory, and keeps no file open.
func (m *Machine) printFileUsers(paths []string, w io.Writer) {
	for i, s := range m.services {
		isInside := func(root string) bool { return pathtree.IsWithin(s.dir, root) }
		if s.isRunning && slices.ContainsFunc(paths, isInside) {
			fmt.Fprintf(w, "%d %s %s/\n", 500+i, s.unit, s.dir)
		}
	}
}

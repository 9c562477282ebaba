package fakes

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"syscall"
	"time"

	"github.com/ncnkit/lifecycle"
)

// MachineAtAddress returns the machine that answers at the address of the node name, or nil. This is the node's own machine, unless [Cluster.Misroute] has redirected the name.
func (c *Cluster) Reached(name string) *Machine {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.machineAtAddress(name)
}

// NextPID returns the process ID for a new process.
func (m *Machine) NextPID() int {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.pid++
	return m.pid
}

// SetService enables and starts a service, or stops and disables it. SetService does not end processes.
func (m *Machine) SetService(unit string, on bool) {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	m.setService(unit, on)
}

func (m *Machine) setService(unit string, on bool) {
	if m.disabled == nil {
		m.disabled = map[string]bool{}
	}
	m.disabled[unit] = !on
	m.hasPods = m.hasPods || on && unit == "kubelet.service"
	if unit == cephTarget {
		_, err := m.statFile(cephConfig) // Ceph does not start without its files
		m.c.setCephRunning(m.node.Name, on && err == nil)
	}
	switch {
	case unit != etcdUnit || m.node.Role != lifecycle.Master:
	case on:
		m.startEtcd()
	default:
		_ = m.c.etcd.Stop(m.node.Name)
	}
}

// ServiceEnabled reports whether a service runs, and starts at each boot.
func (m *Machine) ServiceEnabled(unit string) bool {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return !m.disabled[unit]
}

// formatMounts returns the lines of /proc/mounts for disks.
func (m *Machine) formatMounts() []byte {
	var out []byte
	seen := map[string]bool{}
	line := func(source, at, kind, options string) {
		if at != "" && !seen[at] {
			seen[at] = true
			out = fmt.Appendf(out, "%s %s %s %s 0 0\n", source, at, kind, options)
		}
	}
	for _, d := range m.listDevices("") {
		line(d.Name, d.Mount, d.Signature, "rw,relatime")
		line(d.Name, d.Bind, d.Signature, "rw,relatime")
		line(path.Base(d.Overlay)+"_overlayfs", d.Overlay, "overlay",
			fmt.Sprintf("rw,relatime,lowerdir=%s,upperdir=%s/overlayfs,workdir=%[2]s/ovlwork", d.Overlay, d.Mount))
	}
	return out
}

// resolveSymlinks follows symbolic links at the end of the path. The resulting path may not exist.
func (m *Machine) resolveSymlinks(name string) string {
	name = path.Clean(name)
	for range 8 {
		f, ok := m.files[name]
		if !ok || f.Mode&fs.ModeSymlink == 0 {
			break
		}
		if path.IsAbs(f.Link) {
			name = path.Clean(f.Link)
		} else {
			name = path.Join(path.Dir(name), f.Link)
		}
	}
	return name
}

// checkParentDir returns the error of open(2) if the parent of name is missing or not a directory.
func (m *Machine) checkParentDir(op, name string) error {
	dir := path.Dir(name)
	if m.files == nil { // no system is installed
		return &fs.PathError{Op: op, Path: name, Err: syscall.EIO}
	}
	if dir == "/" {
		return nil
	}
	f, err := m.statFile(dir)
	switch {
	case err != nil:
		return &fs.PathError{Op: op, Path: name, Err: syscall.ENOENT}
	case !f.Mode.IsDir():
		return &fs.PathError{Op: op, Path: name, Err: syscall.ENOTDIR}
	}
	return nil
}

// Create simulates open(2) with O_CREAT. Create makes a missing file with the given mode, and empties an existing one if
// truncate is set. Kernel files and block devices are refused.
func (m *Machine) Create(name string, mode fs.FileMode, truncate bool) error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	name = m.resolveSymlinks(name)
	if err := m.checkParentDir("open", name); err != nil {
		return err
	}
	f, ok := m.files[name]
	switch {
	case name == "/" || ok && f.Mode.IsDir():
		return &fs.PathError{Op: "open", Path: name, Err: syscall.EISDIR}
	case m.findDevice(name) != nil || isUnder("/proc", name) || isUnder("/sys", name):
		return &fs.PathError{Op: "open", Path: name, Err: syscall.EACCES}
	case !ok:
		m.files[name] = &File{Mode: mode.Perm(), ModTime: m.c.now()}
	case truncate:
		f.Data, f.ModTime = nil, m.c.now()
	}
	return nil
}

// Append appends data to an existing file.
func (m *Machine) Append(name string, data []byte) error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	f, ok := m.files[m.resolveSymlinks(name)]
	if !ok || !f.Mode.IsRegular() {
		return &fs.PathError{Op: "write", Path: name, Err: syscall.EBADF}
	}
	f.Data = append(f.Data, data...)
	f.ModTime = m.c.now()
	return nil
}

// PutFile writes f as name, including its time, and creates missing parent directories, like an archiver. PutFile replaces symbolic links without following them, and does not replace a directory by a file. The caller must not change f.Data afterwards.
func (m *Machine) Put(name string, f File) error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	name = path.Clean(name)
	if old, ok := m.files[name]; name == "/" || ok && old.Mode.IsDir() && !f.Mode.IsDir() {
		return &fs.PathError{Op: "open", Path: name, Err: syscall.EISDIR}
	}
	if m.files == nil { // no system is installed
		return &fs.PathError{Op: "open", Path: name, Err: syscall.EIO}
	}
	m.mkdirAll(path.Dir(name), 0o755)
	m.changed[&f] = m.c.now()
	m.files[name] = &f
	return nil
}

// Rename simulates rename(2).
func (m *Machine) Rename(from, to string) error {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	from, to = path.Clean(from), path.Clean(to)
	f, ok := m.files[from]
	if !ok {
		return &fs.PathError{Op: "rename", Path: from, Err: syscall.ENOENT}
	}
	if err := m.checkParentDir("rename", to); err != nil {
		return err
	}
	if old, ok := m.files[to]; ok && old.Mode.IsDir() && (!f.Mode.IsDir() || len(m.filesUnder(to)) > 1) {
		return &fs.PathError{Op: "rename", Path: to, Err: syscall.EEXIST}
	}
	if from != to && isUnder(from, to) {
		return &fs.PathError{Op: "rename", Path: to, Err: errors.New("cannot move a directory into itself")}
	}
	for _, name := range m.filesUnder(from) {
		f := m.files[name]
		delete(m.files, name)
		m.files[to+name[len(from):]] = f
	}
	return nil
}

// FindChanged returns the files and links at and under dir that were created or changed after a
// time, as find -cnewer does.
func (m *Machine) FindChanged(dir string, after time.Time) []string {
	m.c.mu.Lock()
	defer m.c.mu.Unlock()
	return m.findChanged(dir, after)
}

func (m *Machine) findChanged(dir string, after time.Time) []string {
	return slices.DeleteFunc(m.filesUnder(dir), func(name string) bool {
		f := m.files[name]
		return f.Mode.IsDir() || !f.ModTime.After(after) && !m.changed[f].After(after)
	})
}

package fakes

import (
	"fmt"
	"io"

	"github.com/ncnkit/lifecycle/fakes/blockdev"
)

// printMounts simulates mounts.sh on a system whose fstab has each mount with its defaults.
func (m *Machine) printMounts(w io.Writer) {
	for _, disk := range m.devices.Disks {
		disk.WalkTree(func(d *blockdev.Device) {
			if d.Mount != "" && d.Mount != "[SWAP]" {
				fmt.Fprintf(w, "mounted %s %s / %s %s rw,relatime\n", d.Mount, d.Name, d.UUID, d.Signature)
				fmt.Fprintf(w, "fstab %s UUID=%s defaults\n", d.Mount, d.UUID)
			}
			if d.Bind != "" {
				fmt.Fprintf(w, "mounted %s %s / %s %s rw,relatime\n", d.Bind, d.Name, d.UUID, d.Signature)
			}
		})
	}
	m.printShares(w)
	m.devices.PrintDetails(w)
}

// runMountScript simulates mount.sh.
func (m *Machine) runMountScript(args []string, stderr io.Writer) error {
	if args[1] == "-" {
		m.mountShare(args[0], args[5])
		return nil
	}
	return m.mountByUUID(args[0], args[1], stderr)
}

// mountByUUID mounts a kept disk. The mount survives reboots, as one in fstab does.
func (m *Machine) mountByUUID(target, uuid string, stderr io.Writer) error {
	disk := m.devices.FindFileSystem(uuid)
	if disk == nil {
		fmt.Fprintf(stderr, "mount: %s: can't find UUID=%s.\n", target, uuid)
		return &exitError{1}
	}

	disk.WalkTree(func(d *blockdev.Device) {
		if d.UUID == uuid {
			d.Mount = target
		}
	})

	for name, f := range m.kubeadm.unmounted[uuid] {
		m.mkdirAll(target, 0o755)
		m.files[target+name] = f
	}
	delete(m.kubeadm.unmounted, uuid)
	return nil
}

// leaveFilesOnDisks keeps the files outside the root file system, for a later installation that
// mounts them.
func (m *Machine) leaveFilesOnDisks() {
	if m.kubeadm.unmounted == nil {
		m.kubeadm.unmounted = map[string]map[string]*File{}
	}

	for name, f := range m.files {
		d, at := m.findMountOf(name)
		if d == nil || at == "/" {
			continue
		}
		if m.kubeadm.unmounted[d.UUID] == nil {
			m.kubeadm.unmounted[d.UUID] = map[string]*File{}
		}
		m.kubeadm.unmounted[d.UUID][name[len(at):]] = f
	}
}

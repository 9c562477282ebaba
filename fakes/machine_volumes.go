package fakes

import (
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/pathtree"
	"github.com/ncnkit/lifecycle/kube"
)

// AddLocalVolume creates a directory, and a PersistentVolume of the type local for it, which is
// bound to the claim default/NAME. Fill the directory with [Machine.PutFile].
func (m *Machine) AddLocalVolume(name, dir string) error {
	if _, err := (machineInternals{m}).Lstat(dir); err != nil {
		if err := m.PutFile(dir, File{Mode: fs.ModeDir | 0o777}); err != nil {
			return err
		}
	}

	// The manifest follows the Kubernetes documentation (Concepts, "Volumes", local).
	return m.cluster.Kubernetes().SetObject(kube.Object{JSON: fmt.Appendf(nil, `{
		"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": %[1]q}, "status": {"phase": "Bound"},
		"spec": {"local": {"path": %[2]q}, "claimRef": {"namespace": "default", "name": %[1]q},
			"persistentVolumeReclaimPolicy": "Retain",
			"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [
				{"key": "kubernetes.io/hostname", "operator": "In", "values": [%[3]q]}]}]}}}}`,
		name, dir, m.Name())})
}

// printVolumes simulates volumes.sh.
func (m *Machine) printVolumes(paths []string, w io.Writer) {
	for _, disk := range m.devices.Disks {
		disk.WalkTree(func(d *blockdev.Device) {
			for _, at := range []string{d.Mount, d.Bind} {
				if path.IsAbs(at) {
					fmt.Fprintln(w, "mount", strings.ReplaceAll(at, " ", `\x20`), d.Signature)
				}
			}
		})
	}
	for _, share := range m.listShares() {
		fmt.Fprintln(w, "mount", share.target, share.kind)
	}

	for _, name := range paths {
		resolved, links := m.resolvePath(name)
		for _, link := range links {
			fmt.Fprintln(w, "link", link)
		}
		fmt.Fprintln(w, m.describeVolumePath(resolved), resolved)
	}
}

func (m *Machine) describeVolumePath(name string) string {
	isContent := func(file string) bool {
		isOwnDir := file == name && m.files[file].Mode.IsDir()
		return !isOwnDir && !pathtree.IsWithin(file, name+"/lost+found")
	}

	switch _, at := m.findMountOf(name); {
	case m.devices.FindDevice(name) != nil:
		return "device"
	case slices.ContainsFunc(m.filesUnder(name), isContent):
		return "data"
	case m.files[name] != nil || at == name:
		return "empty"
	}
	return "absent"
}

// resolvePath follows the symbolic links in all parts of a path, as path_resolution(7) describes.
func (m *Machine) resolvePath(name string) (resolved string, links []string) {
	const maxLinks = 40 // as in Linux

	resolved = "/"
	for rest := strings.Split(name, "/"); len(rest) > 0; {
		next := path.Join(resolved, rest[0])
		rest = rest[1:]
		f := m.files[next]
		if f == nil || f.Mode&fs.ModeSymlink == 0 || len(links) == maxLinks {
			resolved = next
			continue
		}

		links = append(links, next)
		rest = append(strings.Split(f.Link, "/"), rest...)
		if path.IsAbs(f.Link) {
			resolved = "/"
		}
	}
	return resolved, links
}

// findMountOf returns the device that holds a path, or nil, and its mount point.
func (m *Machine) findMountOf(name string) (device *blockdev.Device, at string) {
	for _, disk := range m.devices.Disks {
		disk.WalkTree(func(d *blockdev.Device) {
			for _, dir := range []string{d.Mount, d.Bind} {
				if len(dir) > len(at) && pathtree.IsWithin(name, dir) {
					device, at = d, dir
				}
			}
		})
	}
	return device, at
}

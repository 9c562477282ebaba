package rig

import (
	"crypto/rand"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/ncn"
)

// AppendExtraDisk adds a blank 1 TiB disk, /dev/sdd.
func AppendExtraDisk(disks []*blockdev.Device) []*blockdev.Device {
	return append(disks, &blockdev.Device{
		Name: "/dev/sdd", Type: "disk", Size: 1 << 40, Tran: "sas", WWN: "0x5000c500a1b2c3d4",
	})
}

// OSDSignatures returns the signatures on the two OSD disks of a storage node.
func OSDSignatures(m *fakes.Machine) []string {
	return []string{
		fakeaccess.MachineOf(m).ProbeSignature("/dev/sdg"),
		fakeaccess.MachineOf(m).ProbeSignature("/dev/sdh"),
	}
}

// SignaturesOf returns the signature on each block device of a node, by device name.
func SignaturesOf(cluster *fakes.Cluster, node string) map[string]string {
	all := map[string]string{}
	for _, d := range fakeaccess.MachineOf(cluster.Machine(node)).ListDevices("") {
		all[d.Name] = d.Signature
	}
	return all
}

// PutDataOnSystemDisk adds a partition with a new file system to the system disk. It replaces an
// existing partition of that name.
func PutDataOnSystemDisk(m *fakes.Machine, device, mount string) {
	m.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		others := slices.DeleteFunc(disks[0].Children, func(d *blockdev.Device) bool { return d.Name == device })
		disks[0].Children = append(others, &blockdev.Device{
			Name: device, Type: "part", Size: 200 << 30, Signature: "xfs", UUID: rand.Text(), Mount: mount,
		})
		return disks
	})
}

// WWNOf returns the ID that selects a disk in [ncn.EraseDisks].
func WWNOf(d blockdev.Device) string { return "wwn-" + d.WWN }

// The directories of local-path-provisioner, and of one volume in it.
const (
	ProvisionerDir = "/opt/local-path-provisioner"
	ClaimDir       = ProvisionerDir + "/pvc-1"
)

// WriteTable simulates a database: it writes rows to the file "table" in dir.
func WriteTable(t testing.TB, m *fakes.Machine, dir, rows string) {
	require.NoError(t, m.PutFile(dir+"/table", fakes.File{Mode: 0o660, Data: []byte(rows), UID: 999, GID: 2000}))
}

// ReadTable returns the rows that [WriteTable] wrote, or "" if the file is gone.
func ReadTable(m *fakes.Machine, dir string) string {
	rows, _ := m.ReadFile(dir + "/table")
	return string(rows)
}

// AddVolumeWithTable adds a local PersistentVolume in dir, with a table that contains "rows".
func AddVolumeWithTable(t testing.TB, m *fakes.Machine, name, dir string) {
	require.NoError(t, m.AddLocalVolume(name, dir))
	WriteTable(t, m, dir, "rows")
}

// SetBackupPaths sets the backup paths of workers and masters. It does not take a backup.
func SetBackupPaths(site *ncn.Site, paths ...string) {
	site.BackupPaths = map[lifecycle.Role][]string{ncn.Worker: paths, ncn.Master: paths}
}

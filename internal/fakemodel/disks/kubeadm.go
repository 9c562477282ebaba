package disks

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/stableid"
)

const dataLabel = "data"

// NewKubeadmDisks returns the disks of a kubeadm machine: a blank one for the system, and a data
// disk.
func NewKubeadmDisks(node string) []*blockdev.Device {
	disk := func(letter string, size int64, model string) *blockdev.Device {
		wwn, serial := stableid.DiskWWNAndSerial(node, letter)
		return &blockdev.Device{
			Name: "/dev/sd" + letter, Type: "disk", Size: size, Tran: "sata", WWN: wwn, Serial: serial, Model: model,
		}
	}

	data := disk("b", containerDiskSize, "SAMSUNG_MZ7LH1T9")
	fs := blockdev.Device{Signature: "xfs", Label: dataLabel, UUID: stableid.UUID("data", node), Mount: "/srv/data"}
	format(data, fs)
	return []*blockdev.Device{disk("a", systemDiskSize, "SAMSUNG_MZ7LH480"), data}
}

// format gives the disk one partition with a file system.
func format(d *blockdev.Device, fs blockdev.Device) {
	fs.Name = d.Name + "1"
	fs.Type = "part"
	fs.Size = d.Size - 2<<20
	if strings.HasPrefix(d.Name, "/dev/nvme") {
		fs.Name = d.Name + "p1"
	}
	d.Signature = "gpt"
	d.Children = []*blockdev.Device{&fs}
}

// HasData reports whether the disk has the data file system of a kubeadm machine.
func HasData(d *blockdev.Device) bool {
	return slices.ContainsFunc(d.Children, func(part *blockdev.Device) bool { return part.Label == dataLabel })
}

// InstallRoot creates a root file system on one disk, or on a RAID1 of several, as the template for
// FAI in package netboot does. The new system mounts nothing else.
func (s *Set) InstallRoot(disks []*blockdev.Device, uuid string) {
	s.walkDevices(func(d *blockdev.Device) { d.Mount = "" })

	root := blockdev.Device{Signature: "ext4", UUID: uuid, Mount: "/"}
	if len(disks) == 1 {
		format(disks[0], root)
		return
	}

	for number := 127; root.Name == "" || s.FindDevice(root.Name) != nil; number-- { // as mdadm does
		root.Name = fmt.Sprint("/dev/md", number)
	}
	root.Type = "raid1"
	root.Size = disks[0].Size
	for _, d := range disks {
		format(d, blockdev.Device{
			Signature: "linux_raid_member", Owner: "any:root", Children: []*blockdev.Device{&root},
		})
		root.Size = min(root.Size, d.Children[0].Size)
	}
}

// FindFileSystem returns the first disk that has the file system, or nil.
func (s *Set) FindFileSystem(uuid string) (disk *blockdev.Device) {
	for _, candidate := range slices.Backward(s.Disks) {
		candidate.WalkTree(func(d *blockdev.Device) {
			if uuid != "" && d.UUID == uuid {
				disk = candidate
			}
		})
	}
	return disk
}

// NameDisksInOrder names the SCSI disks by their position, as the kernel does at each boot.
func (s *Set) NameDisksInOrder() {
	letter := 'a'
	for _, disk := range s.Disks {
		old := disk.Name
		if !strings.HasPrefix(path.Base(old), "sd") {
			continue
		}
		disk.WalkTree(func(d *blockdev.Device) {
			if number, isOfDisk := strings.CutPrefix(d.Name, old); isOfDisk {
				d.Name = "/dev/sd" + string(letter) + number
			}
		})
		letter++
	}
}

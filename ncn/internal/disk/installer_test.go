package disk

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func sataDisk(name string, children ...Device) Device {
	return Device{
		Name: "/dev/" + name, Type: "disk", Tran: "sata", Size: 1 << 40, WWN: "0x" + name, Serial: "S-" + name,
		Children: children,
	}
}

func partition(name, signature, mount string, children ...Device) Device {
	return Device{
		Name: "/dev/" + name, Type: "part", Size: 1 << 36, Signature: signature, Mountpoint: mount, Children: children,
	}
}

func physicalVolume(name, group string, volumes ...Device) Device {
	pv := partition(name, "LVM2_member", "", volumes...)
	pv.Owner = []string{group, "used", "-"}
	return pv
}

func changed(d Device, change func(*Device)) Device {
	change(&d)
	return d
}

func TestSelectForInstaller(t *testing.T) {
	root := partition("sda1", "ext4", "/")
	system, data := sataDisk("sda", root), sataDisk("sdb", partition("sdb1", "xfs", "/data"))
	mirror := Device{Name: "/dev/md0", Type: "raid1", Signature: "ext4", Mountpoint: "/"}
	rootVolume := Device{Name: "/dev/mapper/vg-root", Type: "lvm", Signature: "xfs", Mountpoint: "/"}
	dataVolume := Device{Name: "/dev/mapper/vg-data", Type: "lvm", Signature: "xfs", Mountpoint: "/data"}
	oneGroup := []Device{
		sataDisk("sda", physicalVolume("sda1", "vg", rootVolume)),
		sataDisk("sdb", physicalVolume("sdb1", "vg", dataVolume)),
	}
	withoutID := func(d *Device) { d.WWN, d.Serial = "", "" }
	withUnnamed := []Device{system, changed(data, withoutID)}
	boot := sataDisk("sdb", partition("sdb1", "ext4", "/boot"))
	twin := changed(data, func(d *Device) { d.WWN = system.WWN })
	asPath := func(d *Device) { d.Children = []Device{{Name: "/dev/mapper/mpatha", Type: "mpath", Mountpoint: "/"}} }

	const a, b = "wwn-0xsda", "wwn-0xsdb"
	type ids = []string
	tests := []struct {
		name    string
		devices []Device
		named   ids // the disks that the operator has selected

		// If none of these is set, the selection must be refused.
		erase, keep ids
		choice      ids // the candidates, if the operator must choose
	}{
		{name: "the disk under / is erased", devices: []Device{data, system}, erase: ids{a}, keep: ids{b}},
		{name: "one disk", devices: []Device{system}, erase: ids{a}},
		{name: "both halves of a mirror", erase: ids{a, b}, devices: []Device{
			sataDisk("sda", partition("sda1", "linux_raid_member", "", mirror)),
			sataDisk("sdb", partition("sdb1", "linux_raid_member", "", mirror)),
		}},
		{name: "disks that an installer may not see are not required", erase: ids{a}, devices: []Device{
			system, changed(data, withoutID), changed(sataDisk("sdc"), func(d *Device) { d.Tran = "iscsi" }),
			changed(sataDisk("sdd"), func(d *Device) { d.Tran = "usb" }), sataDisk("rbd0"), sataDisk("zram0"),
		}},
		{name: "a system disk without an ID", devices: []Device{changed(system, withoutID)}},
		{
			name:    "a clone of the system disk",
			devices: []Device{system, changed(twin, func(d *Device) { d.Serial = "S-sda" })},
		},
		{name: "no disk under /", devices: []Device{data}, choice: ids{b}},
		{name: "the boot disk comes first", devices: []Device{system, boot}, erase: ids{b, a}},
		{name: "the boot disk is named last", devices: []Device{system, boot}, named: ids{a, b}, erase: ids{b, a}},
		{name: "the boot disk is not named", devices: []Device{system, boot}, named: ids{a}, choice: ids{b, a}},
		{name: "the EFI partition precedes /boot", erase: ids{b, a}, devices: []Device{
			sataDisk("sda", root, partition("sda2", "xfs", "/boot")),
			sataDisk("sdb", partition("sdb1", "vfat", "/efi")),
		}},
		{name: "a small boot disk", devices: []Device{sized(boot, 2<<30), system}, choice: ids{a, b}},
		{
			name:    "a small boot disk is named",
			devices: []Device{sized(boot, 2<<30), system}, named: ids{b, a}, erase: ids{a, b},
		},
		{name: "only a boot disk", devices: []Device{boot}, choice: ids{b}},
		{
			name:    "one WWN, two serials",
			devices: []Device{system, twin}, erase: ids{"serial-S-sda"}, keep: ids{"serial-S-sdb"},
		},
		{
			name:    "a shared WWN is named",
			devices: []Device{system, twin}, named: ids{a}, choice: ids{"serial-S-sda", "serial-S-sdb"},
		},
		{
			name:    "one WWN, one serial missing",
			devices: []Device{system, changed(twin, func(d *Device) { d.Serial = "" })},
		},
		{name: "two paths with two serials", devices: []Device{changed(system, asPath), changed(twin, asPath)}},
		{
			name:    "no name helps a disk without an ID",
			devices: []Device{changed(system, withoutID), data}, named: ids{b},
		},
		{
			name: "named data beside the system", named: ids{a}, erase: ids{a},
			devices: []Device{sataDisk("sda", root, partition("sda2", "xfs", "/srv"))},
		},
		{name: "a volume group on both disks", devices: oneGroup, choice: ids{a, b}},
		{name: "half of a volume group is named", devices: oneGroup, named: ids{a}, choice: ids{a, b}},
		{
			name:    "the system comes first",
			devices: []Device{data, system}, named: ids{"serial-S-sdb", a}, erase: ids{a, "serial-S-sdb"},
		},
		{name: "the system is not named", devices: []Device{system, data}, named: ids{b}, choice: ids{a}},
		{name: "a disk is named twice", devices: []Device{system, data}, named: ids{a, b, b}, erase: ids{a, b}},
		{name: "a named disk has a clone", devices: []Device{system, data, data}, named: ids{a, b}, choice: ids{a, b}},
		{name: "a serial in another case", devices: []Device{system}, named: ids{"serial-s-sda"}, choice: ids{a}},
		{name: "an empty WWN is named", devices: withUnnamed, named: ids{a, "wwn-"}, choice: ids{a}},
		{name: "an empty serial is named", devices: withUnnamed, named: ids{a, "serial-"}, choice: ids{a}},
		{name: "the root of ostree", devices: []Device{sataDisk("sda", volume("a", "/sysroot"))}, erase: ids{a}},
		{
			name: "half of a data volume is named", named: ids{a}, choice: ids{a, b},
			devices: []Device{sataDisk("sda", root, dataVolume), sataDisk("sdb", dataVolume)},
		},
		{name: "a named disk is missing", devices: []Device{system, data}, named: ids{a, "wwn-0x1"}, choice: ids{a, b}},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			markSharedWWNs(tt.devices)

			s, err := SelectForInstaller(tt.devices, tt.named)

			var choice *ChoiceError
			switch {
			case tt.choice != nil:
				require.ErrorAs(t, err, &choice)
				require.Equal(t, tt.choice, choice.Candidates)
			case tt.erase == nil:
				require.ErrorIs(t, err, lifecycle.Precondition)
				require.NotErrorAs(t, err, &choice)
			default:
				require.NoError(t, err)
			}
			require.Equal(t, tt.erase, listIDs(s.System))
			require.Equal(t, tt.keep, listIDs(s.Kept))
		})
	}
}

func listIDs(disks []Disk) (ids []string) {
	for _, d := range disks {
		ids = append(ids, d.ID)
	}
	return ids
}

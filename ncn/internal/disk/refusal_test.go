package disk

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

const refused = lifecycle.Precondition

func systemDisk(name string, further ...Device) Device {
	return sataDisk(name, append(further, partition(name+"9", "xfs", "/"))...)
}

func attachedBy(d Device, tran, transport string) Device {
	d.Tran, d.transport = tran, transport
	return d
}

func sized(d Device, size int64) Device {
	d.Size = size
	return d
}

func volume(name, mount string) Device {
	return Device{Name: "/dev/mapper/" + name, Type: "lvm", Signature: "xfs", Mountpoint: mount}
}

func masterLayout() Layout {
	own := workerLayout()
	own.Crypt, own.MediumMounts = "ETCDLVM", []string{"/mnt/rootfs", "/mnt/livecd", "/mnt/pitdata"}
	return own
}

func TestWipeRefusesForeignContent(t *testing.T) {
	const lvm, raid, luks = "LVM2_member", "linux_raid_member", "crypto_LUKS"
	tests := []struct {
		name, signature, label, owner string
		want                          error
	}{
		{name: "empty", want: nil},
		{name: "unreadable", signature: "unreadable", want: refused},
		{name: "OSD", signature: "ceph_bluestore", want: refused},
		{name: "own file system", signature: "xfs", label: "CONLIB", want: nil},
		{name: "foreign xfs", signature: "xfs", label: "HOME", want: refused},
		{name: "foreign ext4", signature: "ext4", want: refused},
		{name: "foreign vfat", signature: "vfat", want: refused},
		{name: "foreign vfat with a table", signature: "vfat dos", want: refused},
		{name: "own container", signature: luks, label: "ETCDLVM", want: nil},
		{name: "foreign container", signature: luks, label: "HOME", want: refused},
		{name: "only the label of the container", signature: "zfs_member", label: "ETCDLVM", want: refused},
		{name: "own volume group", signature: lvm, owner: "metalvg0", want: nil},
		{name: "no volume group", signature: lvm, owner: "-", want: nil},
		{name: "unknown volume group", signature: lvm, want: refused},
		{name: "foreign volume group", signature: lvm, owner: "ceph-1", want: refused},
		{name: "own array", signature: raid, owner: "MD_NAME=any:AUX", want: nil},
		{name: "foreign array", signature: raid, owner: "MD_NAME=other:AUX", want: refused},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			part := partition("sda1", tt.signature, "")
			part.label, part.Owner = tt.label, strings.Fields(tt.owner)

			for _, d := range []Device{sataDisk("sda", part, partition("sda2", "", "")), systemDisk("sda", part)} {
				_, err := SelectForWipe([]Device{d, sataDisk("sdb")}, lifecycle.Master, masterLayout())
				require.ErrorIs(t, err, tt.want)
			}
		})
	}
}

func TestLayoutWithoutAContainerOwnsNone(t *testing.T) {
	devices := []Device{sataDisk("sda", partition("sda1", "crypto_LUKS", ""))}
	_, err := SelectForWipe(devices, lifecycle.Worker, workerLayout())
	require.ErrorIs(t, err, refused)
}

func TestWipeJudgesAFurtherDisk(t *testing.T) {
	blank := sataDisk("sdb")
	heldBy := func(kind, name string) Device {
		return sataDisk("sdb", Device{Type: kind, Name: "/dev/mapper/" + name})
	}
	tests := []struct {
		name string
		disk Device
		want error
	}{
		{"local NVMe", attachedBy(blank, "nvme", "pcie pcie"), nil},
		{"NVMe with a remote path", attachedBy(blank, "nvme", "pcie tcp"), refused},
		{"NVMe with an unknown path", attachedBy(blank, "nvme", ""), refused},
		{
			"second path to the system disk",
			changed(blank, func(d *Device) { d.WWN, d.Serial = "0xsda", "S-sda" }), refused,
		},
		{"mount beside a system mount", sataDisk("sdb", partition("sdb1", "xfs", "/metal/recovery2")), refused},
		{"own volume", sataDisk("sdb", volume("metalvg0-A", "")), nil},
		{"foreign volume", sataDisk("sdb", volume("data-A", "")), refused},
		{"own container", heldBy("crypt", "ETCDLVM"), nil},
		{"foreign container", heldBy("crypt", "HOME"), refused},
		{"only the name of the container", heldBy("mpath", "ETCDLVM"), refused},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			devices := []Device{systemDisk("sda"), tt.disk, sataDisk("sdc")}
			_, err := SelectForWipe(devices, lifecycle.Master, masterLayout())

			require.ErrorIs(t, err, tt.want)
		})
	}
}

func TestWipeReleasesOnlyWhatItErases(t *testing.T) {
	s, err := SelectForWipe([]Device{
		systemDisk("sdb", volume("metalvg9-A", "/var/lib/sdu")),
		systemDisk("sda", partition("sda1", "xfs", "/mnt/pitdata")),
		sataDisk("sdd", physicalVolume("sdd1", "metalvg0"), physicalVolume("sdd2", "-"),
			Device{Type: "part", Signature: "linux_raid_member", Owner: []string{"MD_NAME=AUX"}}),
		sataDisk("sdc", Device{Name: "/dev/mapper/ETCDLVM", Type: "crypt"},
			Device{Type: "part", Mountpoint: "/run/lib-containerd", overlay: "/var/lib/containerd"}),
		attachedBy(sataDisk("sde", partition("sde1", "iso9660", "/mnt/livecd")), "usb", ""),
		attachedBy(sataDisk("sdf", partition("sdf1", "xfs", "/mnt/other")), "usb", ""),
		{Name: "/dev/loop0", Type: "loop", Mountpoint: "/mnt/rootfs"},
	}, lifecycle.Master, masterLayout())

	require.NoError(t, err)
	require.Equal(t, []string{"wwn-0xsdc", "wwn-0xsdd"}, listIDs(s.WipeTargets))
	require.Equal(t, []string{"wwn-0xsda", "wwn-0xsdb"}, listIDs(s.System))
	s.WipeTargets, s.System = nil, nil
	require.Equal(t, Selection{
		Umounts: []string{"/mnt/rootfs", "/mnt/livecd", "/var/lib/containerd", "/run/lib-containerd"},
		Groups:  []string{"metalvg0"}, Crypts: []string{"/dev/mapper/ETCDLVM"}, Media: []string{"/dev/sde"},
	}, s)
}

func TestStorageNodeKeepsItsOSDs(t *testing.T) {
	a := systemDisk("sda", volume("metalvg0-A", "/var/lib/sdu"), volume("metalvg1-A", "/run/containerd/a"))
	b, osd := systemDisk("sdb"), sized(sataDisk("sdd"), a.Size+1)

	s, err := SelectForWipe([]Device{a, b, osd, sized(sataDisk("sdc"), osd.Size)}, lifecycle.Storage, workerLayout())

	require.NoError(t, err)
	require.Empty(t, s.WipeTargets)
	require.Equal(t, []string{"wwn-0xsdc", "wwn-0xsdd"}, listIDs(s.Kept))
	require.Equal(t, []string{"metalvg0", "metalvg1"}, s.Groups)
	require.Equal(t, []string{"/run/containerd", "/var/lib/sdu"}, s.Umounts)

	tests := map[string][]Device{
		"one system disk":                    {a, osd},
		"three system disks":                 {a, b, systemDisk("sdc"), osd},
		"a smaller OSD":                      {a, b, osd, sized(sataDisk("sde"), 1)},
		"an OSD as large as one system disk": {a, sized(b, osd.Size), osd},
	}

	for name, devices := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := SelectForWipe(devices, lifecycle.Storage, workerLayout())
			require.ErrorIs(t, err, refused)
		})
	}
}

func TestEachChangeOfASelectionIsRefused(t *testing.T) {
	disks, names := []Disk{{ID: "a"}}, []string{"a"}
	tests := map[string]struct {
		selection     Selection
		wantSystemErr error
	}{
		"wipe targets":  {selection: Selection{WipeTargets: disks}},
		"system disks":  {selection: Selection{System: disks}, wantSystemErr: refused},
		"kept disks":    {selection: Selection{Kept: disks}},
		"mounts":        {selection: Selection{Umounts: names}},
		"volume groups": {selection: Selection{Groups: names}},
		"arrays":        {selection: Selection{Arrays: names}},
		"LUKS devices":  {selection: Selection{Crypts: names}},
		"media":         {selection: Selection{Media: names}},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			var empty Selection

			require.NoError(t, tt.selection.checkUnchanged(tt.selection))
			require.ErrorIs(t, tt.selection.checkUnchanged(empty), refused, "they disappear")
			require.ErrorIs(t, empty.checkUnchanged(tt.selection), refused, "they appear")
			require.ErrorIs(t, tt.selection.CheckSameSystemDisks(empty), tt.wantSystemErr)
		})
	}
}

func TestSystemDiskLacksPartitionTable(t *testing.T) {
	intact := changed(systemDisk("sda"), func(d *Device) { d.Signature = "gpt" })
	devices := []Device{intact, sataDisk("sdc"), {Type: "loop", Mountpoint: "/"}}
	require.False(t, SystemDiskLacksPartitionTable(devices, workerLayout()))
	require.True(t, SystemDiskLacksPartitionTable(append(devices, systemDisk("sdb")), workerLayout()))
}

func TestParseDisksFindsTheDeviceOfAnOverlay(t *testing.T) {
	devices, err := parseDisks([]byte(listing + "overlay /merged /mnt/stick/upper\n"))
	require.NoError(t, err)

	var found []string
	for _, d := range devices {
		if d.overlay == "/merged" {
			found = append(found, d.Name)
		}
	}
	require.Equal(t, []string{"/dev/sdb"}, found)
}

func TestInstallerMustKeepEachLocalDisk(t *testing.T) {
	blank := sataDisk("sdb")
	array := Device{Name: "/dev/sda3", Signature: "linux_raid_member", Owner: []string{"MD_NAME=0"}}
	system := sataDisk("sda", partition("sda1", "xfs", "/sysroot"), physicalVolume("sda2", "-"), array)
	array.Name = "/dev/sdb1"
	tests := map[string]struct {
		disks  []Device
		isKept bool
	}{
		"local NVMe":      {disks: []Device{attachedBy(blank, "nvme", "pcie")}, isKept: true},
		"no volume group": {disks: []Device{sataDisk("sdb", physicalVolume("sdb1", "-"))}, isKept: true},
		"unknown volume group": {
			disks:  []Device{sataDisk("sdb", partition("sdb1", "LVM2_member", ""))},
			isKept: true,
		},
		"array with the same name": {disks: []Device{sataDisk("sdb", array)}, isKept: true},
		"remote NVMe":              {disks: []Device{attachedBy(blank, "nvme", "tcp")}},
		"two paths":                {disks: []Device{blank, blank}},
		"empty drive":              {disks: []Device{sized(blank, 0)}},
		"read-only":                {disks: []Device{changed(blank, func(d *Device) { d.RO = true })}},
		"optical":                  {disks: []Device{changed(blank, func(d *Device) { d.Type = "rom" })}},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s, err := SelectForInstaller(append(tt.disks, system), []string{"wwn-0xsda"})

			require.NoError(t, err)
			require.Equal(t, tt.isKept, slices.ContainsFunc(s.Kept, func(d Disk) bool { return d.Serial == "S-sdb" }))
		})
	}
}

func TestPredictForInstallerListsDisks(t *testing.T) {
	devices := []Device{systemDisk("sda"), sataDisk("sdb"), attachedBy(sataDisk("sdc"), "iscsi", "")}
	s := PredictForInstaller(devices)
	require.Equal(t, []string{"wwn-0xsda"}, listIDs(s.System))
	require.Equal(t, []string{"wwn-0xsdb"}, listIDs(s.Kept))
}

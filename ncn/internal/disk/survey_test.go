package disk

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func surveyOf(listing string, devices ...Device) Survey {
	markSharedWWNs(devices)
	addMounts(devices, listing)
	return NewSurvey(devices)
}

// dataNames lists the data that the survey has found. A "+" marks data that a backup can save.
func dataNames(s Survey) string {
	var names []string
	for _, c := range s.Data {
		if c.Path != "" {
			c.Name += "+"
		}
		names = append(names, c.Name)
	}
	return strings.Join(names, " ")
}

func stacked(kind, name, signature, mount string, children ...Device) Device {
	return changed(partition(name, signature, mount, children...), func(d *Device) { d.Type = kind })
}

func memberDisk(name string, arrays ...Device) Device {
	return sataDisk(name, partition(name+"1", "linux_raid_member", "", arrays...))
}

func TestSurveyJudgesAPartitionBesideTheSystem(t *testing.T) {
	const part, group = "wwn-0xsda-part1", "group vg 1\nvolume vg a u 1 public linear\n"
	mountedAt := func(at string) Device { return partition("sda1", "xfs", at) }
	idle := func(signature string, size int64) Device { return sized(partition("sda1", signature, ""), size) }
	mount := func(at, root string) string { return "mounted " + at + " /dev/sda1 " + root + " u xfs rw\n" }

	tests := map[string]struct {
		part    Device
		listing string
		want    string // the data found, with "+" if a backup can save it
	}{
		"ostree":               {mountedAt("/sysroot"), "", ""},
		"swap in use":          {mountedAt("[SWAP]"), "", ""},
		"idle swap":            {idle("swap", 8<<30), "", ""},
		"/boot":                {mountedAt("/boot"), "", ""},
		"/var":                 {mountedAt("/var"), "", ""},
		"state of the kubelet": {mountedAt("/var/lib/kubelet"), "", ""},
		"logs of pods":         {mountedAt("/var/log/pods/a"), "", ""},
		"state of containers":  {mountedAt("/var/lib/docker/volumes"), "", ""},
		"BIOS boot partition":  {idle("", 1<<20), "", ""},
		"large PReP partition": {idle("", 1<<30), "device /dev/sda1 /dev/sda1  p 0x41", ""},
		"extended partition":   {idle("dos", 1024), "", ""},
		"spare EFI partition":  {idle("vfat", 2<<30), "", ""},
		"empty group":          {physicalVolume("sda1", "vg"), "group vg 0", ""},
		"member of no group":   {physicalVolume("sda1", "-"), "", ""},

		"data":                  {mountedAt("/srv"), "", "/srv+"},
		"data with bound state": {mountedAt(""), mount("/srv", "/") + mount("/var/lib/docker", "/docker"), "/srv+"},
		"only a directory":      {mountedAt(""), mount("/srv", "/a"), "/srv"},
		"volume of a pod":       {mountedAt("/var/lib/kubelet/pods/1/volumes/a"), "", part},
		"volume of a plug-in":   {mountedAt("/var/lib/kubelet/plugins/kubernetes.io/a"), "", part},
		"small raw volume":      {idle("", 100<<20), "", part},
		"disk of a guest":       {idle("dos", 1<<30), "", part},
		"large vfat":            {idle("vfat", 2<<30+1), "", part},
		"vfat of another type":  {idle("vfat", 1<<30), "device /dev/sda1 /dev/sda1 u p 0xc", part},
		"small mounted vfat":    {sized(partition("sda1", "vfat", "/srv"), 1), "", "/srv+"},
		"small xfs":             {idle("xfs", 1), "", part},
		"OSD":                   {idle("ceph_bluestore", 1<<30), "", part},
		"unreadable":            {idle("unreadable", 1<<30), "", part},
		"closed container":      {idle("crypto_LUKS", 1<<30), "", part},
		"inactive volume":       {physicalVolume("sda1", "vg"), group, "vg/a"},
		"unmounted volume":      {physicalVolume("sda1", "vg", volume("vg-a", "")), group, "vg/a"},
		"lvs fails":             {physicalVolume("sda1", "vg", volume("vg-a", "/a")), "", "/a+ " + part},
		"exported group":        {physicalVolume("sda1", "vg"), "group vg 1", part},
		"two groups of a name":  {physicalVolume("sda1", "vg"), group + group, "vg/a " + part},
		"unknown group":         {idle("LVM2_member", 1<<30), group, part},
		"unreadable member":     {partition("sda1", "unreadable", "", volume("vg-a", "/var")), group, part},
		"ambivalent member":     {partition("sda1", "ambivalent", "", volume("vg-a", "/var")), group, part},
		"member, but no blkid": {
			changed(partition("sda1", "", "", volume("vg-a", "/var")), func(d *Device) { d.isNonzero = true }),
			group, part,
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s := surveyOf(tt.listing, systemDisk("sda", tt.part), sataDisk("sdb"))

			require.Equal(t, tt.want, dataNames(s))
		})
	}
}

// The roles and layouts are those that LVM 2.03.16 prints.
func TestSurveyOfLVMWithAMirrorAndAThinPool(t *testing.T) {
	inner := func(name string, on ...Device) Device { return stacked("lvm", "mapper/my--vg-"+name, "", "", on...) }
	root, pool := volume("my--vg-root", "/"), inner("pool-tpool", inner("pool"), volume("my--vg-thin", "/srv"))
	s := surveyOf(`group my-vg 4
volume my-vg [lvol0_pmspare] u1 4194304 private,pool,spare linear
volume my-vg old-db u2 4000000000 public linear
volume my-vg pool u3 4194304 private thin,pool
volume my-vg [pool_tdata] u4 4194304 private,thin,pool,data linear
volume my-vg root u5 4194304 public raid,raid1
volume my-vg [root_rimage_0] u6 4194304 private,raid,image linear
volume my-vg thin u7 4194304 public thin,sparse
`,
		sataDisk("sda", physicalVolume("sda1", "my-vg", inner("root_rimage_0", root), inner("pool_tmeta", pool))),
		sataDisk("sdb", physicalVolume("sdb1", "my-vg", inner("root_rimage_1", root), inner("pool_tdata", pool))))

	require.Equal(t, "/srv+ my-vg/old-db", dataNames(s))
	require.Equal(t, Content{
		Name: "my-vg/old-db", Identity: "u2", Description: "the inactive logical volume my-vg/old-db (4.0 GB)",
		Disks: []string{"wwn-0xsda", "serial-S-sda", "wwn-0xsdb", "serial-S-sdb"},
	}, s.Data[1])
	require.Equal(t, 2, s.Mirror)
}

func TestSurveyFindsTheRedundancyOfTheRoot(t *testing.T) {
	pair := func(array Device) []Device { return []Device{memberDisk("sda", array), memberDisk("sdb", array)} }
	root := func(level string) Device { return stacked(level, "md0", "ext4", "/") }
	lvm := func(name string) Device { return stacked("raid1", name, "LVM2_member", "", volume("vg-root", "/")) }
	const on = " on /dev/sda, /dev/sdb"
	tests := map[string]struct {
		devices []Device
		want    string
		mirror  int
	}{
		"raid0":         {devices: pair(root("raid0")), want: "", mirror: 0},
		"raid1":         {devices: pair(root("raid1")), want: "raid1" + on, mirror: 2},
		"raid5":         {devices: pair(root("raid5")), want: "raid5" + on, mirror: 0},
		"raid6":         {devices: pair(root("raid6")), want: "raid6" + on, mirror: 0},
		"raid10":        {devices: pair(root("raid10")), want: "raid10" + on, mirror: 0},
		"half a mirror": {devices: pair(root("raid1"))[:1], want: "", mirror: 0},
		"LVM on md":     {devices: pair(lvm("md0")), want: "raid1" + on, mirror: 2},
		"mirror of data": {
			devices: append(pair(stacked("raid1", "md0", "xfs", "/srv")), systemDisk("sdc")),
			want:    "",
			mirror:  0,
		},
		"boot elsewhere": {
			devices: append(pair(root("raid1")), sataDisk("sdc", volume("b", "/boot"))),
			want:    "raid1" + on,
			mirror:  0,
		},
		"two mirrors": {
			devices: append(pair(lvm("md0")), memberDisk("sdc", lvm("md1")), memberDisk("sdd", lvm("md1"))),
			want:    "raid1" + on + " and raid1 on /dev/sdc, /dev/sdd",
			mirror:  0,
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			s := surveyOf("", tt.devices...)

			require.Equal(t, tt.want, s.Redundancy)
			require.Equal(t, tt.mirror, s.Mirror)
		})
	}
}

func TestSpareEFIPartitionOfAnyTypeIsNoData(t *testing.T) {
	half := func(name, mount string) Device { return systemDisk(name, partition(name+"1", "vfat", mount)) }
	require.Empty(t, surveyOf("device /dev/sdb1 /dev/sdb1 u p 0xc", half("sda", "/boot/efi"), half("sdb", "")).Data)
}

func TestStoppedArrayIsListedOnceInAnyOrder(t *testing.T) {
	a, b := memberDisk("sda", Device{Name: "/dev/md127", Signature: "unreadable"}), memberDisk("sdb")
	for _, devices := range [][]Device{{a, b}, {b, a}} {
		s := surveyOf("device /dev/sda1 /dev/sda1 u p1 0xfd\ndevice /dev/sdb1 /dev/sdb1 u p2 0xfd", devices...)

		require.Equal(t, "wwn-0xsda-part1", dataNames(s))
		require.True(t, s.Data[0].IsOn([]string{"serial-S-sdb"}))
	}
}

func TestBtrfsSpansItsMembersButNotAClone(t *testing.T) {
	listing := `mounted / /dev/sdb1 /@ u btrfs rw,subvol=/@
mounted /.snapshots /dev/sdb1 /@s u btrfs rw,subvol=/@s
mounted /srv /dev/sdb1 /@srv u btrfs rw,subvol=/@srv
mounted /mnt/bound /dev/sdb1 /@/dir u btrfs rw,subvol=/@
btrfs u/devices/sda1
btrfs u/devices/sdb1
btrfs u/allocation/data/raid1
`
	var devices []Device
	for _, name := range []string{"sda", "sdb", "sdc"} {
		devices = append(devices, sataDisk(name, partition(name+"1", "btrfs", "")))
		listing += "device /dev/" + name + "1 /dev/" + name + "1 u p 0x83\n"
	}

	s := surveyOf(listing, devices...)

	require.Equal(t, "/srv+ wwn-0xsdc-part1", dataNames(s))
	require.Equal(t, 2, s.Mirror)
	require.Equal(t, []string{"wwn-0xsda", "wwn-0xsdb"}, listIDs(PredictForInstaller(devices).System))
}

func TestKeyOfAKeptContainerIsData(t *testing.T) {
	s := surveyOf(`device /dev/sda1 /dev/sda1 u p 0x83
key /dev/sda1 /dev/sda9 /etc/own.key
key /dev/sdb /dev/sda9 /etc/my key
key UUID=absent /dev/sda9 /etc/my key
key /dev/sdb tmpfs /run/key
`, systemDisk("sda", partition("sda1", "crypto_LUKS", "", volume("var", "/var"))), sataDisk("sdb"))

	require.Equal(t, "/etc/my key+", dataNames(s))
	require.Equal(t, s.System, s.Data[0].Disks)
}

func TestBackupCannotKeepEveryMountedFileSystem(t *testing.T) {
	further := sataDisk("sdb", volume("b", "/srv"), volume("c", "/var"), volume("d", "/var/log"))
	require.Equal(t, "/srv /srv#2 /var", dataNames(surveyOf("", systemDisk("sda", volume("a", "/srv")), further)))
}

func TestDataOfABootDiskAreErased(t *testing.T) {
	devices := []Device{systemDisk("sda"), sataDisk("sdb", volume("a", "/boot"), volume("b", ""))}
	devices[1].WWN, devices[1].Serial = "", ""

	s := surveyOf("mounted /srv /dev/mapper/b / u xfs rw", devices...)

	require.Empty(t, FindMountsOffRoot(devices))
	require.Equal(t, []string{"/dev/sdb", "wwn-0xsda"}, listIDs(PredictForInstaller(devices).System))
	require.True(t, s.Data[0].IsOn([]string{"/dev/sdb"}))
}

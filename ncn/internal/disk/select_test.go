package disk

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// listing is what disks.sh printed on a machine with util-linux 2.38.1, shortened; the first two
// devices are a mirror.
const listing = `{
   "blockdevices": [
      {"name":"/dev/sda","type":"disk","size":480103981056,"tran":"sata","wwn":"0x5002538e1","serial":"S45","model":"SAMSUNG MZ7LH480","ro":false,"mountpoint":null,
       "children":[{"name":"/dev/sda1","type":"part","size":25769803776,"tran":null,"wwn":"0x5002538e1","serial":null,"model":null,"ro":false,"mountpoint":null,
        "children":[{"name":"/dev/md126","type":"raid1","size":25769803776,"tran":null,"wwn":null,"serial":null,"model":null,"ro":false,"mountpoint":"/run/initramfs/live"}]}]},
      {"name":"/dev/nvme0n1","type":"disk","size":1920383410176,"tran":"nvme","wwn":"eui.0025385","serial":"S64","model":"MZQL2","ro":false,"mountpoint":null,
       "children":[{"name":"/dev/mapper/metal--vg0-CONLIB","type":"lvm","size":751619276800,"tran":null,"wwn":null,"serial":null,"model":null,"ro":false,"mountpoint":"/var/lib/containerd"}]},
      {"name":"/dev/sdb","type":"disk","size":15728640000,"tran":"usb","wwn":null,"serial":"STICK","model":"USB","ro":false,"mountpoint":"/mnt/stick"},
      {"name":"/dev/rbd0","type":"disk","size":107374182400,"tran":null,"wwn":null,"serial":null,"model":null,"ro":false,"mountpoint":"/var/lib/kubelet/pods/6f1c/volumes/kubernetes.io~csi/pvc-1/mount"},
      {"name":"/dev/zram0","type":"disk","size":0,"tran":null,"wwn":null,"serial":null,"model":null,"ro":false,"mountpoint":null},
      {"name":"/dev/sr0","type":"rom","size":1073741312,"tran":"sata","wwn":null,"serial":null,"model":"CD","ro":false,"mountpoint":null}
   ]
}
signature /dev/mapper/metal--vg0-CONLIB xfs 
signature /dev/md126 xfs 
signature /dev/nvme0n1 LVM2_member 
owner /dev/nvme0n1 metal-vg0 used - 
transport /dev/nvme0n1 pcie 
signature /dev/rbd0 ext4 
signature /dev/sda gpt 
signature /dev/sda1 linux_raid_member 
signature /dev/sdb iso9660 dos 
signature /dev/sr0 
signature /dev/zram0 
`

// workerLayout returns a copy of CSM's worker layout, because this package cannot import csm.
func workerLayout() Layout {
	return Layout{
		SystemMounts: []string{"/", "/run/initramfs", "/metal/recovery"},
		Mounts: []string{
			"/var/lib/kubelet", "/run/containerd", "/var/lib/containerd", "/run/lib-containerd", "/var/lib/sdu",
		},
		VolumeGroups: []string{"metal*"},
		Labels: []string{
			"BOOTRAID", "SQFSRAID", "ROOTRAID", "CRAYS3CACHE", "CONRUN", "CONLIB", "K8SLET", "CRAYSDU",
		},
		Arrays: []string{"BOOT", "SQFS", "ROOT", "AUX"},
	}
}

func TestSelect(t *testing.T) {
	devices, err := parseDisks([]byte(listing))
	require.NoError(t, err)

	s, err := SelectForWipe(devices, lifecycle.Worker, workerLayout())

	require.NoError(t, err)
	require.Equal(t, []Disk{{ID: "wwn-eui.0025385", Size: 1920383410176, Model: "MZQL2", Name: "/dev/nvme0n1"}},
		s.WipeTargets)
	require.Equal(t, []Disk{
		{ID: "wwn-0x5002538e1", Size: 480103981056, Model: "SAMSUNG MZ7LH480", Name: "/dev/sda"},
	}, s.System)
	require.Equal(t, []string{"/var/lib/containerd"}, s.Umounts)
	require.Equal(t, []string{"metal-vg0"}, s.Groups)
	require.NoError(t, s.checkUnchanged(s))
}

// Arrays and volume groups that lie over several disks are stopped and removed once.
func TestSelectMirrors(t *testing.T) {
	member := func(name, array, volume string) Device {
		raid := Device{Name: array, Type: "raid1", Children: []Device{{Name: volume, Type: "lvm"}}}
		return Device{Name: name, Type: "part", Children: []Device{raid}}
	}
	mirrors := func(disk string) Device {
		return Device{Name: disk, Type: "disk", Size: 1, WWN: disk, Signature: "gpt", Children: []Device{
			member(disk+"1", "/dev/md1", "/dev/mapper/metalvg1-A"),
			member(disk+"2", "/dev/md0", "/dev/mapper/metalvg0-B"),
		}}
	}

	s, err := SelectForWipe([]Device{mirrors("/dev/sda"), mirrors("/dev/sdb")}, lifecycle.Worker, workerLayout())

	require.NoError(t, err)
	require.Equal(t, []string{"/dev/md0", "/dev/md1"}, s.Arrays)
	require.Equal(t, []string{"metalvg0", "metalvg1"}, s.Groups)
}

// A new device name is not a change. Any other difference is refused, and the error names it.
func TestSelectionDetectsChangedDisks(t *testing.T) {
	selectFrom := func(t *testing.T, text string) Selection {
		devices, err := parseDisks([]byte(text))
		require.NoError(t, err)
		s, err := SelectForWipe(devices, lifecycle.Worker, workerLayout())
		require.NoError(t, err)
		return s
	}

	before := selectFrom(t, listing)
	require.NoError(t, before.checkUnchanged(selectFrom(t, listingWith("/dev/nvme0n1", "/dev/nvme7n1"))))

	tests := map[string]string{
		"wwn-eui.other":    listingWith("eui.0025385", "eui.other"),
		"wwn-0xother":      listingWith("0x5002538e1", "0xother"),
		"/var/lib/kubelet": listingWith("/var/lib/containerd", "/var/lib/kubelet"),
		"metalother":       listingWith("metal--vg0", "metalother", "metal-vg0", "metalother"),
	}

	for what, text := range tests {
		t.Run(what, func(t *testing.T) {
			err := before.checkUnchanged(selectFrom(t, text))

			require.ErrorIs(t, err, lifecycle.Precondition)
			require.ErrorContains(t, err, what)
		})
	}
}

func TestParseDisksRefuses(t *testing.T) {
	tests := map[string]string{
		"nothing":          "",
		"no JSON":          "lsblk: unknown column",
		"a device unread":  strings.Replace(listing, "signature /dev/sda1 linux_raid_member \n", "", 1),
		"an unknown tag":   listing + "oops /dev/sda\n",
		"an odd line":      listing + "oops\n",
		"a torn last line": strings.TrimSuffix(listing, "signature /dev/zram0 \n") + "signature",
	}

	for name, text := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := parseDisks([]byte(text))
			require.ErrorIs(t, err, lifecycle.Precondition)
		})
	}
}

func TestVolumeGroupOf(t *testing.T) {
	tests := map[string]string{
		"/dev/mapper/metalvg0-CONLIB":      "metalvg0",
		"/dev/mapper/my--vg-my--lv":        "my-vg",
		"/dev/mapper/a----b-c":             "a--b",
		"/dev/mapper/customer--data-home1": "customer-data",
	}

	for name, want := range tests {
		t.Run(want, func(t *testing.T) {
			require.Equal(t, want, volumeGroupOf(name))
		})
	}
}

func TestParseWipeStatus(t *testing.T) {
	tests := map[string]wipeStatus{
		"boot b1\nabsent\n": {boot: "b1", state: "absent"},
		"boot b1\nend\n":    {boot: "b1", state: "running", detail: "beginning"},
		"boot b1\npid 7\nerasing\nalive\nend\n": {
			boot: "b1", state: "running", detail: "erasing", writes: true, alive: true,
		},
		"boot b1\npid 7\nerasing\nerased /dev/sdc\nalive\nend\n": {
			boot: "b1", state: "running", detail: "erased /dev/sdc", writes: true,
			erased: []string{"/dev/sdc"}, alive: true,
		},
		"boot b1\npid 7\nerasing\nerased /dev/sdc\ndone\nend\n": {
			boot: "b1", state: "done", detail: "", writes: true, erased: []string{"/dev/sdc"},
		},
		"boot b1\npid 7\nrefused no disk is named\nend\n": {
			boot: "b1", state: "refused", detail: "no disk is named",
		},
		"boot b1\npid 7\nfailed /dev/sdc is held\nend\n": {
			boot: "b1", state: "failed", detail: "/dev/sdc is held",
		},
	}

	for text, want := range tests {
		t.Run(want.state+" "+want.detail, func(t *testing.T) {
			require.Equal(t, want, parseWipeStatus([]byte(text)), text)
		})
	}
}

func FuzzParseDisks(f *testing.F) {
	f.Add([]byte(listing))
	f.Fuzz(func(t *testing.T, text []byte) {
		devices, err := parseDisks(text)
		if err != nil {
			return
		}
		s, err := SelectForWipe(devices, lifecycle.Worker, workerLayout())
		if err != nil {
			return
		}

		for _, v := range s.WipeTargets {
			require.NotEmpty(t, v.ID)
			require.NoError(t, s.checkUnchanged(s))
		}
	})
}

func FuzzParseWipeStatus(f *testing.F) {
	f.Add([]byte("boot b1\npid 7\nerasing\nend\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if l := parseWipeStatus(text); l.state == "done" && !strings.Contains("\n"+string(text), "\ndone") {
			t.Fatalf("%q is done", text)
		}
	})
}

// The output of real tools can be parsed: those of this machine, if it is a Linux with util-linux.
func TestDisksScriptOnThisMachine(t *testing.T) {
	if _, err := exec.LookPath("lsblk"); err != nil {
		t.Skip("this machine has no lsblk")
	}
	out, err := exec.CommandContext(t.Context(), "/bin/sh", "-c", machine.Scripts()["ncn.disks"]).Output()
	require.NoError(t, err)

	devices, err := parseDisks(out)
	require.NoError(t, err, "%s", out)
	for _, d := range devices {
		require.NotEmpty(t, d.Name)
		require.NotEmpty(t, d.Type)
	}
}

func TestListingOfRHEL8(t *testing.T) {
	const old = `{"blockdevices": [{"name": "a", "size": "512", "ro": "0", "serial": "42",
		"children": [{"name": "b", "size": "256", "ro": "1"}]}]}` + "\nsignature a gpt\nsignature b xfs\n"

	devices, err := parseDisks([]byte(old))

	require.NoError(t, err)
	disk, part := devices[0], devices[0].Children[0]
	require.Equal(t, []int64{512, 256}, []int64{disk.Size, part.Size})
	require.Equal(t, []bool{false, true}, []bool{disk.RO, part.RO})
	require.Equal(t, "xfs", part.Signature)
}

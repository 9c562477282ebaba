package disk

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/stub"
)

// fstabEntry returns the line that the mount script adds to /etc/fstab.
func fstabEntry(m Mount) string { return m.scriptArgs()[5] }

func TestMountsOffRoot(t *testing.T) {
	const pod = "/var/lib/kubelet/pods/1/volumes/kubernetes.io~local-volume/a"
	mirror := Device{Name: "/dev/md1", Type: "raid1"}
	devices := []Device{
		sataDisk("sda", partition("sda1", "btrfs", "/home")), // lsblk shows the newest mount
		sataDisk("sdb", partition("sdb1", "linux_raid_member", "", mirror), partition("sdb2", "xfs", "/var/lib/etcd")),
		sataDisk("sdc", partition("sdc1", "linux_raid_member", "", mirror), partition("sdc2", "swap", "[SWAP]")),
		sataDisk("sdd", partition("sdd1", "xfs", pod), partition("sdd2", "xfs", "/k/pods/2/volumes/b")),
		changed(sataDisk("sde", partition("sde1", "xfs", "/mnt/lun")), func(d *Device) { d.Tran = "iscsi" }),
	}
	addMounts(devices, `mounted / /dev/sda1 /root u0 btrfs rw,subvol=/root
mounted /home /dev/sda1 /home u0 btrfs rw,subvol=/home
mounted /srv /dev/sdd1 / u1 xfs ro,relatime,attr2,inode64
mounted `+pod+` /dev/sdd1 / u1 xfs ro
mounted /k/pods/2/volumes/b /dev/sdd2 / u3 xfs rw
mounted /srv/my\x20data /dev/md1 / u2 ext4 rw,noatime
mounted /mnt/vol1 /dev/md1 /vol1 u2 ext4 rw,noatime
mounted /var/lib/etcd /dev/sdb2 / u4 xfs rw
mounted /mnt/lun /dev/sde1 / u5 xfs rw
fstab /mnt/vol1 /srv/my\x20data/vol1 bind
fstab /srv/my\x20data /dev/md1 noatime
`)

	mounts := FindMountsOffRoot(devices)

	var entries []string
	for _, m := range mounts {
		entries = append(entries, fstabEntry(m))
	}
	require.Equal(t, []string{
		`UUID=u1 /srv xfs ro,nofail 0 0`,
		`UUID=u2 /srv/my\040data ext4 noatime 0 0`,
		`UUID=u4 /var/lib/etcd xfs rw,nofail 0 0`,
		`/srv/my\040data/vol1 /mnt/vol1 none bind 0 0`,
	}, entries)
	require.True(t, mounts[1].IsOn([]string{"serial-S-sdc"}))
	require.True(t, mounts[1].IsOn([]string{"wwn-0xSDB"}))
	require.False(t, mounts[0].IsOn([]string{"serial-S-sdc"}))

	s, err := SelectForInstaller(devices, nil)
	require.NoError(t, err)
	require.Equal(t, []string{"wwn-0xsda"}, listIDs(s.System))
}

func TestStateOfTheOldSystemIsNoData(t *testing.T) {
	tests := map[string]struct{ onlyState, stateAndData, data bool }{
		"/var/lib/etcd/wal":   {onlyState: true},
		"/etc/kubernetes":     {onlyState: true},
		"/var/lib/containerd": {onlyState: true},
		"/var":                {stateAndData: true},
		"/var/lib":            {stateAndData: true},
		"/var/lib/longhorn":   {data: true},
		"/etcetera":           {data: true},
	}

	for target, want := range tests {
		t.Run(target, func(t *testing.T) {
			m := Mount{Target: target}

			require.Equal(t, want.onlyState, m.HasOnlyState())
			require.Equal(t, want.stateAndData, m.HasStateAndData())
			require.Equal(t, want.data, m.IsData())
		})
	}
}

// A line with an empty field sent a real node into emergency mode at its next boot.
func TestFstabEntryWithoutOptions(t *testing.T) {
	devices := []Device{sataDisk("sdb")}
	addMounts(devices, "mounted /srv /dev/sdb / u1 ext4 rw,relatime\nfstab /srv /dev/sdb \n")

	require.Equal(t, "UUID=u1 /srv ext4 defaults 0 0", fstabEntry(FindMountsOffRoot(devices)[0]))
}

func TestPersistentMounts(t *testing.T) {
	const srv = "mounted /srv /dev/sdb / u xfs rw\n"
	tests := []struct{ name, tran, listing, want string }{
		{"removable medium", "sata", "mounted /media/a /dev/sdb / u xfs rw", ""},
		{"run-time mount", "sata", "mounted /run/a /dev/sdb / u xfs rw", ""},
		{"mere directory", "sata", "mounted /srv /dev/sdb /a u xfs rw", ""},
		{"torn lines", "sata", "mounted /srv /dev/sdb /\nfstab", ""},
		{"subvolume", "sata", "mounted /a /dev/sdb /a u btrfs subvol=/a", "UUID=u /a btrfs subvol=/a,nofail 0 0"},
		{"remote disk in fstab", "iscsi", srv + "fstab /srv /dev/sdb rw", "UUID=u /srv xfs rw 0 0"},
		{"recursive bind", "sata", srv + "fstab /srv /a rbind", "/a /srv none rbind 0 0"},
	}

	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			devices := []Device{attachedBy(sataDisk("sdb"), tt.tran, "")}
			addMounts(devices, tt.listing)

			var entries string
			for _, m := range FindMountsOffRoot(devices) {
				entries += fstabEntry(m)
			}

			require.Equal(t, tt.want, entries)
		})
	}
}

func TestListDevicesNeedsMounts(t *testing.T) {
	const mounted = "mounted /srv /dev/sda / u xfs rw\n"
	tests := map[string]struct {
		replies    replies
		want       error
		wantMounts int
	}{
		"mounted":         {replies: replies{"ncn.mounts": {mounted}}, wantMounts: 1},
		"nothing mounted": {replies: replies{"ncn.mounts": {"fstab / /dev/sda rw\n"}}, want: refused},
		"findmnt fails":   {replies: replies{"ncn.mounts": {unreachable}}, want: unreachable},
		"odd listing":     {replies: replies{"ncn.mounts": {mounted}, "ncn.disks": {"oops"}}, want: refused},
		"lsblk fails":     {replies: replies{"ncn.mounts": {mounted}, "ncn.disks": {unreachable}}, want: unreachable},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			devices, err := ListDevicesWithMounts(t.Context(), newNode(t, tt.replies).Machine)

			require.ErrorIs(t, err, tt.want)
			require.Len(t, FindMountsOffRoot(devices), tt.wantMounts)
		})
	}
}

func TestFailedMountIsSkippedOnlyIfWaived(t *testing.T) {
	failed := &lifecycle.ExitError{Status: 32}
	tests := map[string]struct {
		reply               any
		isWaived, hasRemark bool
		want                error
	}{
		"mounted":                 {want: nil},
		"failed":                  {reply: failed, want: failed},
		"failed, and waived":      {reply: failed, isWaived: true, hasRemark: true, want: nil},
		"unreachable, and waived": {reply: unreachable, isWaived: true, want: unreachable},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			var run stub.Run
			m := newNode(t, replies{"ncn.mount": {tt.reply}, "ncn.inspect": {"boot b\nuuid other\n"}}).Machine
			dispensable := []string{"/other"}
			if tt.isWaived {
				dispensable = append(dispensable, "/srv")
			}
			mount := MountSteps(m, []Mount{{Target: "/srv"}}, dispensable)[0]

			require.ErrorIs(t, mount.Do(run.Context(t.Context())), tt.want)
			require.Equal(t, tt.hasRemark, run.Message != "")
			require.ErrorIs(t, mount.Precondition(t.Context()), refused, "another machine")
		})
	}
}

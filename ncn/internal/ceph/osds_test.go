package ceph

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
)

func TestDisksToEraseHoldOnlyOSDsOfThisCluster(t *testing.T) {
	bare := func(signature string, owner ...string) func(*disk.Device) {
		return func(d *disk.Device) { d.Children, d.Signature, d.Owner = nil, signature, owner }
	}
	encrypted := func(d *disk.Device) {
		d.Children[0].Children = []disk.Device{{Name: "open", Type: "crypt", Signature: "ceph_bluestore"}}
	}
	for name, tt := range map[string]struct {
		change func(*disk.Device)
		tags   string
		osds   []int
		want   lifecycle.Kind
	}{
		"an OSD":                       {tags: ownTags, osds: []int{0}},
		"an encrypted OSD":             {change: encrypted, tags: ownTags, osds: []int{0}},
		"a blank disk":                 {change: bare("")},
		"a member of no group":         {change: bare("LVM2_member", "-")},
		"a disk that is not erased":    {change: func(d *disk.Device) { d.Serial = "other" }},
		"an OSD of another cluster":    {tags: "ceph.cluster_fsid=ours2,ceph.osd_id=0", want: refused},
		"a volume without an OSD":      {tags: "ceph.cluster_fsid=ours,ceph.osd_id=null", want: refused},
		"an ID that is out of range":   {tags: ownTags + "99999999999999999999", want: refused},
		"a raw volume":                 {change: func(d *disk.Device) { d.Children[0].Signature = "" }, want: refused},
		"a file system":                {change: bare("xfs", "-"), want: refused},
		"an inactive group":            {change: bare("LVM2_member", "data"), want: refused},
		"a member of an unknown group": {change: bare("LVM2_member"), want: refused},
		"a mounted volume": {
			change: func(d *disk.Device) { d.Children[0].Mountpoint = "/mnt" }, tags: ownTags, want: refused,
		},
	} {
		t.Run(name, func(t *testing.T) {
			devices := []disk.Device{osdDisk()}
			if tt.change != nil {
				tt.change(&devices[0])
			}
			tags := map[string]string{"lv": tt.tags}
			osds, err := findOSDsOnDevices(devices, []disk.Disk{{ID: "serial-c"}}, tags, "ours")
			require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
			require.Equal(t, tt.osds, osds)
		})
	}
}

func TestCephMustBeAbleToSpareTheOSDs(t *testing.T) {
	find := func(d OSDDestroyer, ctx context.Context) error {
		_, err := d.Host.FindOSDsToDestroy(ctx, d.Wiper.Selection.Kept)
		return err
	}
	stored := func(kib int64) change { return func(w *world) { w.osds[0].Used, w.osds[1].Used = 200, kib-200 } }
	cannotMove := all(osdIs(0, "down"), osdIs(3, "down"))
	runRows(t, find, nil, []row{
		{"healthy", nil, passes, ""},
		{"a host is down", osdIs(3, "down"), refused, ""},
		{"a host is out", markedOut(3), refused, ""},
		{"two OSDs of one host are one place", all(markedOut(3), osdOn(2)), refused, ""},
		{"the data just fit", stored(255), passes, ""},
		{"the others would be nearly full", stored(256), refused, ""},
		{"an OSD that is out has nothing to move", all(markedOut(0), markedOut(3)), passes, ""},
		{"an OSD is on no disk", osdOn(0), refused, ""},
		{"all OSDs are on no disk", erasedDisk, refused, ""},
		{"the OSD is listed elsewhere", func(w *world) { w.hosts[0].Name = "s9" }, refused, ""},
		{"a foreign volume", all(markedOut(0), output("osds", "")), refused, ""},
		{"an OSD that is still on its disk is not lost", all(cannotMove, needsRestore), refused, ""},
		{"a lost OSD is needed", all(cannotMove, unreachableAtPlanning, group("down", 1, 2)), refused, ""},
		{"an unreadable tree", output("ceph-osds", "ours\n[] []"), refused, ""},
		{"no list of pools", output("ceph-osds", "ours\n{}"), refused, ""},
		{"no ID of the cluster", all(unreachableAtPlanning, output("ceph-osds", "\n{} []")), refused, ""},
	})
}

func TestWhichOSDsAreDestroyed(t *testing.T) {
	dead, own := all(unreachable, unreachableAtPlanning, osdIs(0, "down")), []int{0}
	lost := OSDs{All: own, In: own, ReducesRedundancy: true}
	for name, tt := range map[string]struct {
		change change
		want   OSDs
	}{
		"the OSD on the disk":           {nil, OSDs{All: own, In: own}},
		"an OSD that is out":            {all(osdOn(0), markedOut(4)), OSDs{All: []int{0, 4}, In: own}},
		"a dead node":                   {dead, OSDs{All: own, In: own}},
		"a dead node without a spare":   {all(dead, markedOut(3)), lost},
		"an erased OSD without a spare": {all(needsRestore, erasedDisk, osdIs(0, "down"), markedOut(3)), lost},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, tt.change)
			osds, err := w.Host.FindOSDsToDestroy(t.Context(), w.Wiper.Selection.Kept)
			require.NoError(t, err)
			tt.want.FSID = "ours"
			require.Equal(t, tt.want, *osds)
		})
	}
}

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
	tests := map[string]struct {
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
	}

	for name, tt := range tests {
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

func TestCephMustTolerateTheLossOfTheOSDs(t *testing.T) {
	find := func(d OSDDestroyer, ctx context.Context) error {
		_, err := d.Host.FindOSDsToDestroy(ctx, d.Wiper.Selection.Kept)
		return err
	}
	stored := func(kib int64) change { return func(c *stubCluster) { c.osds[0].Used, c.osds[1].Used = 200, kib-200 } }
	cannotMove := all(osdIs(0, "down"), osdIs(3, "down"))

	tests := []testCase{
		{name: "healthy", want: passes},
		{name: "a host is down", given: osdIs(3, "down"), want: refused},
		{name: "a host is out", given: osdMarkedOut(3), want: refused},
		{name: "two OSDs of one host are one place", given: all(osdMarkedOut(3), extraOSDOn(2)), want: refused},
		// The other three OSDs have 300 KiB, and count as nearly full above 85%.
		{name: "the data just fit", given: stored(255), want: passes},
		{name: "the others would be nearly full", given: stored(256), want: refused},
		{name: "an OSD that is out has nothing to move", given: all(osdMarkedOut(0), osdMarkedOut(3)), want: passes},
		{name: "an OSD is on no disk", given: extraOSDOn(0), want: refused},
		{name: "all OSDs are on no disk", given: erasedDisk, want: refused},
		{name: "the OSD is listed elsewhere", given: func(c *stubCluster) { c.hosts[0].Name = "s9" }, want: refused},
		{name: "a foreign volume", given: all(osdMarkedOut(0), scriptPrints("osds", "")), want: refused},
		{name: "an OSD that is still on its disk is not lost", given: all(cannotMove, needsRestore), want: refused},
		{
			name:  "a lost OSD is needed",
			given: all(cannotMove, unreachableAtPlanning, pgState("down", 1, 2)),
			want:  refused,
		},
		{name: "an unreadable tree", given: scriptPrints("ceph-osds", "ours\n[] []"), want: refused},
		{name: "no list of pools", given: scriptPrints("ceph-osds", "ours\n{}"), want: refused},
		{
			name:  "no ID of the cluster",
			given: all(unreachableAtPlanning, scriptPrints("ceph-osds", "\n{} []")),
			want:  refused,
		},
	}
	runCases(t, find, tests)
}

func TestWhichOSDsAreDestroyed(t *testing.T) {
	dead, own := all(unreachable, unreachableAtPlanning, osdIs(0, "down")), []int{0}
	lost := OSDs{All: own, In: own, ReducesRedundancy: true}
	tests := map[string]struct {
		change change
		want   OSDs
	}{
		"the OSD on the disk":           {nil, OSDs{All: own, In: own}},
		"an OSD that is out":            {all(extraOSDOn(0), osdMarkedOut(4)), OSDs{All: []int{0, 4}, In: own}},
		"a dead node":                   {dead, OSDs{All: own, In: own}},
		"a dead node without a spare":   {all(dead, osdMarkedOut(3)), lost},
		"an erased OSD without a spare": {all(needsRestore, erasedDisk, osdIs(0, "down"), osdMarkedOut(3)), lost},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			c := newStubCluster(t, tt.change)

			osds, err := c.Host.FindOSDsToDestroy(t.Context(), c.Wiper.Selection.Kept)

			require.NoError(t, err)
			tt.want.FSID = "ours"
			require.Equal(t, tt.want, *osds)
		})
	}
}

package disk

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

// randomDisk is one disk of a random machine, with its expected classification.
type randomDisk struct {
	tree       map[string]any // as lsblk prints it; names are given later
	signatures []string       // of the disk, and of its partition
	id         string
	detail     string // a further line of disks.sh about the partition, with %s for its name
	want       string // erase, system, skip or refuse
}

// partitionContents lists signatures, with the lines of disks.sh that mark a partition as the
// installation's own or as foreign data.
var partitionContents = []struct{ signature, own, foreign string }{
	{},
	{signature: "xfs", own: "label %s CONLIB", foreign: "label %s HOME"},
	{signature: "ext4", own: "label %s K8SLET", foreign: ""},
	{signature: "LVM2_member", own: "owner %s -", foreign: "owner %s ceph-1 used -"},
	{signature: "linux_raid_member", own: "owner %s MD_NAME=any:AUX", foreign: "owner %s MD_NAME=other:data"},
}

func oneOf[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

// randomMachine returns one to six disks, which have no device names yet.
func randomMachine(r *rand.Rand) []randomDisk {
	var disks []randomDisk
	for i := range 1 + r.IntN(6) {
		wwn := fmt.Sprintf("0x5000c500%06x", r.IntN(1<<20)*16+i) // the last digit makes it unique
		disks = append(disks, newRandomDisk(r, wwn))
	}
	return disks
}

// newRandomDisk returns an ordinary SATA disk with at most one peculiarity, and maybe a partition.
func newRandomDisk(r *rand.Rand, wwn string) randomDisk {
	d := randomDisk{id: "wwn-" + wwn, signatures: []string{"gpt"}, want: "erase", tree: map[string]any{
		"type": "disk", "size": 480103981056, "tran": "sata", "wwn": wwn, "serial": "S", "model": "M", "ro": false,
		"mountpoint": nil,
	}}
	part := map[string]any{"type": "part", "size": 1 << 30, "mountpoint": nil}

	type peculiarity struct {
		want  string
		apply func()
	}
	mountSystem := func() { part["mountpoint"] = oneOf(r, "/", "/run/initramfs/live", "/metal/recovery") }
	peculiarities := []peculiarity{
		{"skip", func() { d.tree["tran"] = "usb" }},
		{"skip", func() { d.tree["ro"] = true }},
		{"skip", func() { d.tree["size"] = 0 }},
		{"system", mountSystem},
		{"system", mountSystem}, // twice as likely
		{"erase", func() { part["mountpoint"] = oneOf(r, "/var/lib/containerd", "/var/lib/kubelet") }},
		{"erase", func() { d.signatures[0] = "" }},
		{"refuse", func() { part["mountpoint"] = "/srv/data" }},
		{"refuse", func() { d.signatures[0] = "zfs_member" }},
		{"refuse", func() { d.tree["wwn"], d.tree["serial"] = nil, nil }},
		{"refuse", func() { part["type"] = "mpath" }},
		{"refuse", func() { d.tree["tran"] = oneOf(r, "fc", "fcoe", "iscsi") }},
		{"erase", func() {
			d.tree["wwn"] = nil
			d.tree["serial"] = wwn
			d.id = "serial-" + wwn
		}},
	}

	// A single refused disk refuses the whole machine, so those cases are made rarer.
	if p := oneOf(r, peculiarities...); p.want != "refuse" || r.IntN(4) == 0 {
		p.apply()
		d.want = p.want
	}

	needsPartition := part["mountpoint"] != nil || part["type"] != "part"
	if r.IntN(3) > 0 || needsPartition {
		d.addPartition(r, part)
	}
	return d
}

// addPartition adds the partition with random contents, which are occasionally foreign data.
func (d *randomDisk) addPartition(r *rand.Rand, part map[string]any) {
	contents := oneOf(r, partitionContents...)
	d.tree["children"] = []any{part}
	d.signatures = append(d.signatures, contents.signature)
	d.detail = contents.own

	mayBeForeign := contents.signature != "" && d.want == "erase" && part["mountpoint"] == nil
	if mayBeForeign && r.IntN(8) == 0 {
		d.detail = contents.foreign
		d.want = "refuse"
	}
}

// formatDiskListing names the disks in a random order, as the kernel might, and returns the output
// of disks.sh.
func formatDiskListing(t *testing.T, r *rand.Rand, disks []randomDisk) []byte {
	t.Helper()
	var list []any
	var signatures strings.Builder
	for i, at := range r.Perm(len(disks)) {
		d := disks[at]
		name := fmt.Sprintf("/dev/sd%c", 'a'+i)
		d.tree["name"] = name
		fmt.Fprintf(&signatures, "signature %s %s\n", name, d.signatures[0])
		if children, ok := d.tree["children"].([]any); ok {
			children[0].(map[string]any)["name"] = name + "1"
			fmt.Fprintf(&signatures, "signature %s %s\n", name+"1", d.signatures[1])
			if d.detail != "" {
				fmt.Fprintf(&signatures, d.detail+"\n", name+"1")
			}
		}
		list = append(list, d.tree)
	}

	text, err := json.Marshal(map[string]any{"blockdevices": list})
	require.NoError(t, err)
	return append(append(text, '\n'), signatures.String()...)
}

// The selection depends on the disks' IDs, and not on their device names or their order. If one
// disk must not be erased, the whole wipe is refused.
func TestRandomMachines(t *testing.T) {
	for seed := range uint64(1000) {
		r := rand.New(rand.NewPCG(seed, 14))
		disks := randomMachine(r)
		want := map[string][]string{}
		for _, d := range disks {
			want[d.want] = append(want[d.want], d.id)
		}

		var first Selection
		for round := range 3 {
			devices, err := parseDisks(formatDiskListing(t, r, disks))
			require.NoError(t, err, "seed %d", seed)
			got, err := SelectForWipe(devices, lifecycle.Worker, workerLayout())
			if len(want["refuse"]) > 0 || len(want["erase"]) == 0 {
				require.ErrorIs(t, err, lifecycle.Precondition, "seed %d", seed)
				continue
			}

			require.NoError(t, err, "seed %d", seed)
			require.ElementsMatch(t, want["erase"], listIDs(got.WipeTargets), "seed %d", seed)
			require.ElementsMatch(t, want["system"], listIDs(got.System), "seed %d", seed)
			for _, v := range got.WipeTargets {
				at := slices.IndexFunc(disks, func(d randomDisk) bool { return d.id == v.ID })
				require.Equal(t, disks[at].tree["name"], v.Name, "seed %d", seed)
			}

			if round == 0 {
				first = got
				continue
			}
			require.NoError(t, first.checkUnchanged(got), "seed %d", seed)
		}
	}
}

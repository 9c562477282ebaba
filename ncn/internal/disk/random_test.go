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

// randomMachine returns one to six disks, which have no device names yet.
func randomMachine(r *rand.Rand) []randomDisk {
	var disks []randomDisk
	for i := range 1 + r.IntN(6) {
		wwn := fmt.Sprintf("0x5000c500%06x", r.IntN(1<<20)*16+i)
		d := randomDisk{id: "wwn-" + wwn, signatures: []string{"gpt"}, want: "erase", tree: map[string]any{
			"type": "disk", "size": 480103981056, "tran": "sata", "wwn": wwn, "serial": "S", "model": "M", "ro": false,
			"mountpoint": nil,
		}}
		part := map[string]any{"type": "part", "size": 1 << 30, "mountpoint": nil}

		// A single refused disk refuses the whole machine, so those cases are made rarer.
		switch r.IntN(13) {
		case 0:
			d.tree["tran"], d.want = "usb", "skip"
		case 1:
			d.tree["ro"], d.want = true, "skip"
		case 2:
			d.tree["size"], d.want = 0, "skip"
		case 3, 4:
			part["mountpoint"], d.want = []string{"/", "/run/initramfs/live", "/metal/recovery"}[r.IntN(3)], "system"
		case 5:
			part["mountpoint"] = []string{"/var/lib/containerd", "/var/lib/kubelet"}[r.IntN(2)]
		case 6:
			d.signatures[0] = ""
		case 7:
			if r.IntN(4) == 0 {
				part["mountpoint"], d.want = "/srv/data", "refuse"
			}
		case 8:
			if r.IntN(4) == 0 {
				d.signatures[0], d.want = "zfs_member", "refuse"
			}
		case 9:
			if r.IntN(4) == 0 {
				d.tree["wwn"], d.tree["serial"], d.want = nil, nil, "refuse"
			}
		case 10:
			if r.IntN(4) == 0 {
				part["type"], d.want = "mpath", "refuse"
			}
		case 11:
			if r.IntN(4) == 0 {
				d.tree["tran"], d.want = []string{"fc", "fcoe", "iscsi"}[r.IntN(3)], "refuse"
			}
		case 12:
			d.tree["wwn"], d.tree["serial"], d.id = nil, wwn, "serial-"+wwn
		}

		if r.IntN(3) > 0 || part["mountpoint"] != nil || part["type"] != "part" {
			d.tree["children"] = []any{part}
			kind := r.IntN(5)
			d.signatures = append(d.signatures, []string{"", "xfs", "ext4", "LVM2_member", "linux_raid_member"}[kind])
			d.detail = []string{"", "label %s CONLIB", "label %s K8SLET", "owner %s -", "owner %s MD_NAME=any:AUX"}[kind]
			if kind > 0 && d.want == "erase" && part["mountpoint"] == nil && r.IntN(8) == 0 {
				d.detail = []string{
					"", "label %s HOME", "", "owner %s ceph-1 used -", "owner %s MD_NAME=other:data",
				}[kind]
				d.want = "refuse"
			}
		}
		disks = append(disks, d)
	}
	return disks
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

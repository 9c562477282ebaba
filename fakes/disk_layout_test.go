package fakes_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
)

// documentedDevice is a device in testdata/lsblk-*.json: the output of lsblk --json for each role,
// reconstructed from CSM's documentation.
type documentedDevice struct {
	Name, Type, FSType, Label, Size, Tran string
	Mountpoints                           []string
	Children                              []documentedDevice
}

func (d documentedDevice) formatTree(indent string) []string {
	mounts := slices.DeleteFunc(slices.Clone(d.Mountpoints), func(at string) bool { return at == "" })
	slices.Sort(mounts)
	lines := []string{
		fmt.Sprintf("%s%s %s fs=%s label=%s at=%v size=%s tran=%s", indent, d.Name, d.Type, d.FSType, d.Label, mounts,
			d.Size, d.Tran),
	}
	for _, child := range d.Children {
		lines = append(lines, child.formatTree(indent+"  ")...)
	}
	return lines
}

// toDocumentedDevice converts a fake node's device to the format of the test data.
func toDocumentedDevice(d *blockdev.Device) documentedDevice {
	out := documentedDevice{
		Name: path.Base(d.Name), Type: d.Type, FSType: d.Signature, Label: d.Label,
		Size: humanSize(d.Size), Tran: d.Tran, Mountpoints: []string{d.Mount, d.Bind},
	}
	if out.FSType == "gpt" { // lsblk's PTTYPE
		out.FSType = ""
	}
	for _, child := range d.Children {
		out.Children = append(out.Children, toDocumentedDevice(child))
	}
	return out
}

// humanSize prints a size as lsblk does.
func humanSize(bytes int64) string {
	size, unit := float64(bytes), 0
	for size >= 1024 {
		size, unit = size/1024, unit+1
	}
	return strings.TrimSuffix(fmt.Sprintf("%.1f", size), ".0") + "BKMGT"[unit:unit+1]
}

// Nodes have the disks of real ones: the tree, types, file systems, labels, mount points, sizes and
// transports.
func TestDisksAreThoseOfRealNodes(t *testing.T) {
	cluster := fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM12, Masters: 1, Workers: 1, Storage: 1})
	uuid := regexp.MustCompile(`[0-9a-f]{8}(--[0-9a-f]{4}){3}--[0-9a-f]{12}`)

	for role, node := range map[string]string{"master": "ncn-m001", "worker": "ncn-w001", "storage": "ncn-s001"} {
		t.Run(role, func(t *testing.T) {
			text, err := os.ReadFile("testdata/lsblk-" + role + ".json")
			require.NoError(t, err)
			var document struct{ Blockdevices []documentedDevice }
			require.NoError(t, json.Unmarshal(text, &document))

			m := cluster.Machine(node)
			var want, got []string
			for _, d := range document.Blockdevices {
				want = append(want, d.formatTree("")...)
				root := m.BlockDevice("/dev/" + d.Name)
				require.NotNil(t, root, d.Name)
				got = append(got, toDocumentedDevice(root).formatTree("")...)
			}

			anonymous := func(lines []string) string { return uuid.ReplaceAllString(strings.Join(lines, "\n"), "UUID") }
			require.Empty(t, cmp.Diff(anonymous(want), anonymous(got)))
			require.Len(t, fakeaccess.MachineOf(m).ListDevices(""), len(want))
			for _, d := range fakeaccess.MachineOf(m).ListDevices("") {
				if d.Type == "disk" {
					require.NotEmpty(t, d.WWN)
					require.NotEmpty(t, d.Serial)
				}
			}
		})
	}
}

// Containerd's file system is busy below its overlay in CSM 1.2 to 1.5. In CSM 1.6 there is no
// overlay.
func TestContainerdMounts(t *testing.T) {
	t.Run("CSM 1.4", func(t *testing.T) {
		m := fakeaccess.MachineOf(fakes.New(fakes.Layout{Workers: 1, Release: fakes.CSM14}).Machine("ncn-w001"))

		require.ErrorContains(t, m.Unmount("/run/lib-containerd"), "target is busy")
		require.NoError(t, m.Unmount("/var/lib/containerd"))
		require.NoError(t, m.Unmount("/run/lib-containerd"))
	})

	t.Run("CSM 1.6", func(t *testing.T) {
		m := fakeaccess.MachineOf(fakes.New(fakes.Layout{Workers: 1, Release: fakes.CSM16}).Machine("ncn-w001"))

		require.ErrorContains(t, m.Unmount("/run/lib-containerd"), "not mounted")
		require.NoError(t, m.Unmount("/var/lib/containerd"))
	})
}

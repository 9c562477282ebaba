package losses_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
)

// listLossIDs returns the losses in the preview of the node's rebuild. If there are none, it
// requires that nothing else prevents the rebuild.
func listLossIDs(n *rig.KubeadmNode) (ids []string) {
	nodePreview := n.PreviewDetails(n.Spec())
	for _, loss := range nodePreview.Losses {
		ids = append(ids, loss.ID)
	}
	if len(ids) == 0 {
		require.NoError(n, nodePreview.Err)
	}
	return ids
}

func TestCommonDiskLayoutsRaiseOnlyTheirLosses(t *testing.T) {
	text, err := os.ReadFile("testdata/disk-layouts.txt")
	require.NoError(t, err)

	for _, layout := range strings.Split(string(text), "\n= ")[1:] {
		header, devices, _ := strings.Cut(layout, "\n")
		name, losses, _ := strings.Cut(header, " ")
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				n.Machine.ChangeDisks(func(old []*blockdev.Device) []*blockdev.Device {
					return parseLayout(n, devices, old[0].Children[0].UUID)
				})
				for _, dir := range []string{"/boot/efi", "/home", "/var/lib/docker", "/var/lib/rancher", "/var/log"} {
					if n.IsMounted(dir) {
						rig.WriteTable(t, n.Machine, dir+"/some", "rows")
					}
				}

				require.ElementsMatch(t, strings.Fields(losses), listLossIDs(n))
			})
		})
	}
}

// parseLayout returns the disks of one layout in testdata/disk-layouts.txt.
func parseLayout(t testing.TB, text, rootUUID string) []*blockdev.Device {
	parents := []*blockdev.Device{{}}
	byName := map[string]*blockdev.Device{}
	for line := range strings.Lines(text) {
		fields := append(strings.Fields(line), "")
		if byName[fields[0]] == nil { // an array appears beneath each of its members
			byName[fields[0]] = parseDevice(t, fields, rootUUID)
		}

		d := byName[fields[0]]
		depth := strings.Index(line, fields[0])
		parents[depth].Children = append(parents[depth].Children, d)
		parents = append(parents[:depth+1], d)
	}
	return parents[0].Children
}

// parseDevice parses the fields NAME TYPE SIZE SIGNATURE MOUNT.
func parseDevice(t testing.TB, fields []string, rootUUID string) *blockdev.Device {
	name, size := fields[0], fields[2]
	count, err := strconv.ParseInt(size[:len(size)-1], 10, 64)
	require.NoError(t, err)

	d := &blockdev.Device{
		Name: "/dev/" + name, Type: fields[1], Signature: strings.Trim(fields[3], "-"), Mount: fields[4], UUID: name,
		Size: count << (10 * strings.IndexByte("BKMG", size[len(size)-1])),
	}

	switch d.Type {
	case "lvm":
		d.Name = "/dev/mapper/" + name
	case "disk":
		d.Tran, d.Serial, d.Transport = "sata", name, "pcie"
	}
	switch d.Mount {
	case "/":
		d.UUID = rootUUID
	case "ro":
		d.Mount, d.ReadOnly = "", true
	}
	return d
}

// addOn has the writable hostPath volumes from an add-on's default manifests, and examples of its
// data and PersistentVolumes.
type addOn struct {
	AddOn, Rebuild string
	Data           []string
	Volumes        []map[string]any
	Workloads      []struct {
		Name, Kind string
		Writes     []string
	}
}

func TestCommonAddOnsAskOnlyAboutData(t *testing.T) {
	text, err := os.ReadFile("testdata/addons.json")
	require.NoError(t, err)
	var addOns []addOn
	require.NoError(t, json.Unmarshal(text, &addOns))

	for _, a := range addOns {
		t.Run(a.AddOn, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				a.install(n)

				err := n.Rebuild()

				if a.Rebuild == "asks" {
					rig.RequireConsentError(t, err)
				} else {
					require.NoError(t, err)
				}

				for _, name := range a.Data {
					_, err := n.Machine.Stat(name)
					require.NoError(t, err)
				}
			})
		})
	}
}

// install creates the add-on's data, volumes and workloads on the node.
func (a addOn) install(n *rig.KubeadmNode) {
	for _, name := range a.Data {
		n.WriteFile(name, "rows")
	}
	for _, source := range a.Volumes {
		addVolumeOfSource(n, source)
	}

	for _, w := range a.Workloads {
		workload := memkube.Workload{Kind: "Deployment", Namespace: "addon", Name: w.Name, Replicas: 1}
		workload.On = []string{n.Node}
		if w.Kind == "DaemonSet" {
			workload.Kind = w.Kind
		}
		for _, dir := range w.Writes {
			dir = path.Clean(dir)
			workload.HostPaths = append(workload.HostPaths, dir)
			hasOwnFiles := dir != "/" && dir != "/var/lib/longhorn" && !strings.HasSuffix(dir, "socket")
			if hasOwnFiles {
				n.WriteFile(dir+"/state", "state")
			}
		}
		n.Cluster.Kubernetes().AddWorkload(workload)
	}
	time.Sleep(time.Minute) // until the pods are running
}

// addVolumeOfSource adds a bound PersistentVolume without node affinity.
func addVolumeOfSource(n *rig.KubeadmNode, source map[string]any) {
	spec := map[string]any{"claimRef": map[string]string{"namespace": "default", "name": "shop"}}
	maps.Copy(spec, source)
	text, err := json.Marshal(spec)
	require.NoError(n, err)
	require.NoError(n, n.Cluster.Kubernetes().SetObject(kube.Object{JSON: fmt.Appendf(nil, `{"apiVersion": "v1",
		"kind": "PersistentVolume", "metadata": {"name": "shop"}, "status": {"phase": "Bound"}, "spec": %s}`, text)}))
}

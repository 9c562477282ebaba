package ceph

import (
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// moveTimeout is how long Ceph may take to move the data of a node's OSDs.
const moveTimeout = 24 * time.Hour

// OSDs lists a node's OSDs at planning time.
type OSDs struct {
	FSID string `json:"fsid"` // ID of the Ceph cluster
	All  []int  `json:"all"`
	In   []int  `json:"in,omitempty"` // the OSDs that are marked in
	// ReducesRedundancy is true if Ceph cannot move the data first. The OSDs are down, and their
	// data is one copy short until Ceph has backfilled the new OSDs.
	ReducesRedundancy bool `json:"reducesRedundancy,omitempty"`
}

func (o *OSDs) String() string { return "osd." + strings.Join(formatOSDIDs(o.All), ", osd.") }

// FindOSDsToDestroy returns the OSDs on the disks to erase, or an error if Ceph cannot tolerate
// losing them. For an unreachable node, it returns all of the node's OSDs that Ceph lists.
//
// The OSDs count as lost if the node is unreachable or an unfinished rebuild has erased them. Lost
// OSDs can be destroyed without moving their data, provided that other nodes have all of it.
func (h Host) FindOSDsToDestroy(ctx context.Context, disks []disk.Disk) (*OSDs, error) {
	node := h.Machine.Node.Name
	cluster, err := h.Client.readOSDs(ctx, node)
	if err != nil {
		return nil, err
	}

	var all []int
	if h.Machine.WasReachable() {
		if all, err = h.osdsOnDisks(ctx, disks, cluster.fsid); err != nil {
			return nil, err
		}
	}
	wereErased := h.NeedsRestore && len(all) == 0
	areLost := !h.Machine.WasReachable() || wereErased
	for _, osd := range cluster.osdsOfHost(node) {
		// Include an OSD that is marked out, because its disk may already be erased or replaced.
		if areLost || osd.Weight == 0 {
			all = append(all, osd.ID)
		}
	}
	slices.Sort(all)
	all = slices.Compact(all)

	osds := &OSDs{FSID: cluster.fsid, All: all}
	osds.In, err = cluster.listOSDsMarkedIn(node, all)
	if err != nil {
		return osds, err
	}

	cannotMove := cluster.checkOthersCanHoldData(node)
	switch {
	case cannotMove != nil && areLost:
		osds.ReducesRedundancy = true
		return osds, h.checkDataSurvives(ctx, cluster)
	case len(osds.In) > 0:
		return osds, cannotMove
	}
	return osds, nil
}

// osdsOnDisks returns the OSDs on the disks to erase, or an error if the disks hold anything else.
func (h Host) osdsOnDisks(ctx context.Context, disks []disk.Disk, fsid string) ([]int, error) {
	devices, _, err := disk.ListBlockDevices(ctx, h.Machine)
	if err != nil {
		return nil, err
	}
	tags, err := h.readLVMTags(ctx)
	if err != nil {
		return nil, err
	}
	return findOSDsOnDevices(devices, disks, tags, fsid)
}

// readLVMTags returns the tags of the node's logical volumes, keyed by device name.
func (h Host) readLVMTags(ctx context.Context) (map[string]string, error) {
	out, err := h.Machine.Run(ctx, machine.ScriptCommand("ncn.osds"))
	if err != nil {
		return nil, err
	}
	tags := map[string]string{}
	for line := range strings.Lines(string(out.Stdout)) {
		name, list, _ := strings.Cut(strings.TrimSpace(line), " ")
		tags[name] = list
	}
	return tags, nil
}

var osdTag = regexp.MustCompile(`(?:^|,)ceph\.osd_id=([0-9]+)(?:,|$)`)

// parseOSDTags returns the OSD that owns a volume with these tags. ok is false unless the OSD
// belongs to the cluster fsid.
func parseOSDTags(tags, fsid string) (osd int, ok bool) {
	id := osdTag.FindStringSubmatch(tags)
	if id == nil || !slices.Contains(strings.Split(tags, ","), "ceph.cluster_fsid="+fsid) {
		return 0, false
	}
	osd, err := strconv.Atoi(id[1])
	return osd, err == nil
}

func findOSDsOnDevices(
	devices []disk.Device, disks []disk.Disk, tags map[string]string, fsid string,
) (osds []int, err error) {
	refuse := func(d *disk.Device, why string) {
		if err == nil {
			err = lifecycle.Precondition.Errorf("%s %s; find its owner, or remove the disk from this node", d.Name, why)
		}
	}

	for i := range devices {
		identity, idErr := devices[i].StableIdentity()
		isErased := idErr == nil && slices.ContainsFunc(disks, func(d disk.Disk) bool { return d.ID == identity.ID })
		if !isErased {
			continue
		}

		devices[i].Walk(func(d *disk.Device) {
			osd, isOSD := parseOSDTags(tags[d.Name], fsid)
			switch {
			case d.Mountpoint != "":
				refuse(d, "is mounted at "+d.Mountpoint)
			case isOSD:
				osds = append(osds, osd)
			case d.Type == "lvm":
				refuse(d, "is not an OSD of this Ceph cluster")
			case d.Type == "crypt" || d.Signature == "":
			case d.Signature != "LVM2_member":
				refuse(d, fmt.Sprintf("carries %q, which does not belong to Ceph", d.Signature))
			case len(d.Children) == 0 && !slices.Equal(d.Owner, []string{"-"}):
				refuse(d, "belongs to a volume group whose volumes are not active")
			}
		})
	}

	slices.Sort(osds)
	return slices.Compact(osds), err
}

// cephOSDs is the parsed output of ceph-osds.sh.
type cephOSDs struct {
	fsid string
	tree struct {
		Nodes []cephNode `json:"nodes"`
	}
	pools []struct {
		Name string `json:"pool_name"`
		Size int    `json:"size"`
	}
}

// cephNode is a host or an OSD.
type cephNode struct {
	ID       int     `json:"id"`
	Name     string  `json:"name"`
	Type     string  `json:"type"`
	Children []int   `json:"children"`
	Status   string  `json:"status"`
	Weight   float64 `json:"reweight"` // 0 if the OSD is marked out
	Size     int64   `json:"kb"`       // in KiB; 0 for an OSD that is out
	Used     int64   `json:"kb_used"`
}

func (c Client) readOSDs(ctx context.Context, host string) (cephOSDs, error) {
	response, err := c.runOnOtherStorageNode(ctx, host, "ncn.ceph-osds")
	if err != nil {
		return cephOSDs{}, err
	}
	return parseCephOSDs(response)
}

func parseCephOSDs(response string) (c cephOSDs, err error) {
	fsid, lists, _ := strings.Cut(response, "\n")
	c.fsid = strings.TrimSpace(fsid)
	if err := decodeSequence(lists, &c.tree, &c.pools); err != nil {
		return c, lifecycle.Precondition.Errorf("the list of Ceph's OSDs cannot be read: %w", err)
	}
	if c.fsid == "" {
		return c, lifecycle.Precondition.Errorf("the list of Ceph's OSDs cannot be read: the cluster ID is missing")
	}
	return c, nil
}

// nonFinite matches the numbers that Ceph prints although JSON has no syntax for them, such as the
// read_balance score of a pool in 18.2.0 to 18.2.4 (Ceph tracker 66215).
var nonFinite = regexp.MustCompile(`":\s*-?(inf|nan)\b`)

// decodeSequence decodes consecutive JSON values into the targets.
func decodeSequence(text string, targets ...any) error {
	dec := json.NewDecoder(strings.NewReader(nonFinite.ReplaceAllString(text, `":null`)))
	for _, target := range targets {
		if err := dec.Decode(target); err != nil {
			return err
		}
	}
	return nil
}

func (c cephOSDs) osdsOfHost(node string) []cephNode {
	i := slices.IndexFunc(c.tree.Nodes, func(n cephNode) bool { return n.Type == "host" && n.Name == node })
	return slices.DeleteFunc(slices.Clone(c.tree.Nodes), func(n cephNode) bool {
		return i < 0 || !slices.Contains(c.tree.Nodes[i].Children, n.ID)
	})
}

// listOSDsMarkedIn returns the node's OSDs that are marked in, and so hold data. It returns an
// error if Ceph lists an OSD on the node that is not in osds, or lists one of osds on another node.
func (c cephOSDs) listOSDsMarkedIn(node string, osds []int) (in []int, err error) {
	for _, host := range c.tree.Nodes {
		if host.Type != "host" {
			continue
		}
		for _, osd := range c.osdsOfHost(host.Name) {
			isOnNode := host.Name == node
			isPlanned := slices.Contains(osds, osd.ID)
			switch {
			case isOnNode && !isPlanned:
				return nil, lifecycle.Precondition.Errorf("Ceph lists osd.%d on the node, but none of its disks has "+
					"that OSD; purge the OSD if its disk is gone", osd.ID)
			case !isOnNode && isPlanned:
				return nil, lifecycle.Precondition.Errorf("the node has the disk of osd.%d, which Ceph lists on %s; "+
					"correct its location (ceph osd crush)", osd.ID, host.Name)
			case isOnNode && osd.Weight > 0:
				in = append(in, osd.ID)
			}
		}
	}
	slices.Sort(in)
	return in, nil
}

// nearFullRatio is the OSD utilization at which Ceph warns.
const nearFullRatio = 0.85

// checkOthersCanHoldData returns an error if the other nodes cannot take over the node's data.
func (c cephOSDs) checkOthersCanHoldData(node string) error {
	var (
		hosts int   // other nodes that can take data
		size  int64 // their capacity, in KiB
		used  int64 // the data on all nodes, in KiB
	)
	for _, host := range c.tree.Nodes {
		if host.Type != "host" {
			continue
		}
		canTakeData := false
		for _, osd := range c.osdsOfHost(host.Name) {
			used += osd.Used
			if host.Name != node && osd.Status == "up" && osd.Weight > 0 {
				canTakeData = true
				size += osd.Size
			}
		}
		if canTakeData {
			hosts++
		}
	}

	for _, pool := range c.pools {
		if pool.Size > hosts {
			return lifecycle.Precondition.Errorf(
				"Ceph cannot tolerate the loss of the node's OSDs: the pool %s has %d copies on as many "+
					"nodes, and too few other nodes (%d) have OSDs in service; add a storage node first",
				pool.Name, pool.Size, hosts)
		}
	}
	if float64(used) > nearFullRatio*float64(size) {
		return lifecycle.Precondition.Errorf(
			"Ceph cannot tolerate the loss of the node's OSDs: %s are stored, and the other nodes have "+
				"%s; add disks or delete data first",
			formatKiB(used), formatKiB(size))
	}
	return nil
}

func formatKiB(kib int64) string { return disk.FormatSize(kib << 10) }

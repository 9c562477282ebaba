package ncn

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

// moveTimeout is how long Ceph may take to move the data of a node's OSDs.
const moveTimeout = 24 * time.Hour

// OSDs are the OSDs of a node when the plan was made.
type OSDs struct {
	FSID string `json:"fsid"` // of the Ceph cluster
	All  []int  `json:"all"`
	In   []int  `json:"in,omitempty"` // those that Ceph gave data to
}

func (o *OSDs) list(osds []int) (args []string) {
	for _, osd := range osds {
		args = append(args, strconv.Itoa(osd))
	}
	return args
}

func (o *OSDs) String() string { return "osd." + strings.Join(o.list(o.All), ", osd.") }

// gatherOSDs finds the OSDs on the disks that are erased, and refuses those that Ceph cannot spare.
func (w *work) gatherOSDs(ctx context.Context) error {
	answer, err := w.ceph(ctx, "ncn.ceph-osds")
	if err != nil {
		return err
	}
	c, err := parseCephOSDs(answer)
	if err != nil {
		return err
	}
	all, err := w.osdsOnDisks(ctx, c.fsid)
	if err != nil {
		return err
	}
	in, err := c.spare(w.facts.Node.Name, all)
	w.facts.OSDs = &OSDs{FSID: c.fsid, All: all, In: in}
	return err
}

// osdsOnDisks returns the OSDs on the disks that are erased. It refuses anything else on them.
func (w *work) osdsOnDisks(ctx context.Context, fsid string) ([]int, error) {
	devices, _, err := w.site.disks(ctx, w.facts.Node)
	if err != nil {
		return nil, explainExec(err, w.facts.Node.Name)
	}
	tags, err := w.volumeTags(ctx)
	if err != nil {
		return nil, err
	}
	return osdsOn(devices, w.facts.Kept, tags, fsid)
}

// volumeTags returns the tags of the node's logical volumes, by their devices.
func (w *work) volumeTags(ctx context.Context) (map[string]string, error) {
	out, err := w.site.Exec.Run(ctx, w.facts.Node, command("ncn.osds"))
	tags := map[string]string{}
	for line := range strings.Lines(string(out.Stdout)) {
		name, list, _ := strings.Cut(strings.TrimSpace(line), " ")
		tags[name] = list
	}
	return tags, explainExec(err, w.facts.Node.Name)
}

var osdTag = regexp.MustCompile(`(?:^|,)ceph\.osd_id=([0-9]+)(?:,|$)`)

// osdOf returns the OSD to which a volume with these tags belongs, if it is one of this Ceph cluster.
func osdOf(tags, fsid string) (osd int, ok bool) {
	id := osdTag.FindStringSubmatch(tags)
	if id == nil || !slices.Contains(strings.Split(tags, ","), "ceph.cluster_fsid="+fsid) {
		return 0, false
	}
	osd, err := strconv.Atoi(id[1])
	return osd, err == nil
}

func osdsOn(devices []device, disks []Disk, tags map[string]string, fsid string) (osds []int, err error) {
	refuse := func(d *device, why string) {
		if err == nil {
			err = refuseDisk("%s %s; find its owner, or take the disk out of this node", d.Name, why)
		}
	}
	for i := range devices {
		disk, unnamed := devices[i].disk()
		if unnamed != nil || !slices.ContainsFunc(disks, func(d Disk) bool { return d.ID == disk.ID }) {
			continue
		}
		devices[i].walk(func(d *device) {
			osd, isOSD := osdOf(tags[d.Name], fsid)
			switch {
			case d.Mountpoint != "":
				refuse(d, "is mounted at "+d.Mountpoint)
			case isOSD:
				osds = append(osds, osd)
			case d.Type == "lvm":
				refuse(d, "is no OSD of this Ceph cluster")
			case d.Type == "crypt" || d.signature == "":
			case d.signature != "LVM2_member":
				refuse(d, fmt.Sprintf("carries %q, which is not of Ceph", d.signature))
			case len(d.Children) == 0 && !slices.Equal(d.owner, []string{"-"}):
				refuse(d, "belongs to a volume group whose volumes are not active")
			}
		})
	}
	slices.Sort(osds)
	return slices.Compact(osds), err
}

// cephOSDs is what ceph-osds.sh prints.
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
	Weight   float64 `json:"reweight"` // 0 is out
	Size     int64   `json:"kb"`       // 0 for one that is out
	Used     int64   `json:"kb_used"`
}

func parseCephOSDs(answer string) (c cephOSDs, err error) {
	fsid, lists, _ := strings.Cut(answer, "\n")
	c.fsid = strings.TrimSpace(fsid)
	dec := json.NewDecoder(strings.NewReader(lists))
	if err = dec.Decode(&c.tree); err == nil {
		err = dec.Decode(&c.pools)
	}
	if err != nil || c.fsid == "" {
		err = lifecycle.Errorf(lifecycle.Precondition, "ncn.ceph", "", "the list of Ceph's OSDs cannot be read: %w", err)
	}
	return c, err
}

// fullest is how full Ceph lets its OSDs become before it warns.
const fullest = 0.85

// spare returns which of a node's OSDs have data, and refuses when the other nodes cannot take the data.
func (c cephOSDs) spare(node string, osds []int) (in []int, err error) {
	refuse := func(format string, args ...any) ([]int, error) {
		return nil, lifecycle.Errorf(lifecycle.Precondition, "ncn.DestroyOSDs", node, format, args...)
	}
	byID := map[int]cephNode{}
	for _, n := range c.tree.Nodes {
		byID[n.ID] = n
	}
	hosts, size, used := 0, int64(0), int64(0) // of the other nodes; size and used in KiB
	for _, host := range c.tree.Nodes {
		if host.Type != "host" {
			continue
		}
		takes := false
		for _, id := range host.Children {
			osd, here, planned := byID[id], host.Name == node, slices.Contains(osds, id)
			used += osd.Used
			switch {
			case here && !planned:
				return refuse("Ceph has osd.%d on it, and none of its disks has that OSD; purge the OSD if its disk is gone", id)
			case !here && planned:
				return refuse("it has a disk of osd.%d, which is on %s for Ceph; correct its place (ceph osd crush)", id, host.Name)
			case here && osd.Weight > 0:
				in = append(in, id)
			case !here && osd.Status == "up" && osd.Weight > 0:
				takes = true
				size += osd.Size
			}
		}
		if takes {
			hosts++
		}
	}
	slices.Sort(in)
	if len(in) == 0 {
		return nil, nil
	}
	for _, pool := range c.pools {
		if pool.Size > hosts {
			return refuse("Ceph cannot spare its OSDs: the pool %s has %d copies on as many nodes, and %d other nodes have OSDs in service; add a storage node first", pool.Name, pool.Size, hosts)
		}
	}
	if float64(used) > fullest*float64(size) {
		return refuse("Ceph cannot spare its OSDs: %s are stored, and the other nodes have %s; add disks or delete data first", humanKiB(used), humanKiB(size))
	}
	return in, nil
}

func humanKiB(kib int64) string { return size(kib << 10) }

// sameOSDs refuses unless the disks have the OSDs that the plan names.
func (w *work) sameOSDs(ctx context.Context) error {
	if err := w.asPlanned(ctx); err != nil {
		return err
	}
	if _, err := w.sameDisks(ctx); err != nil {
		return err
	}
	osds, err := w.osdsOnDisks(ctx, w.facts.OSDs.FSID)
	if err == nil && !slices.Equal(osds, w.facts.OSDs.All) {
		err = refuseDisk("the disks have the OSDs %v, and had %v when the plan was made; make a new plan", osds, w.facts.OSDs.All)
	}
	return err
}

// emptyOSDs refuses while Ceph has data on the OSDs that would be lost.
func (w *work) emptyOSDs(ctx context.Context) error {
	if lifecycle.InDryRun(ctx) {
		return lifecycle.NotYet
	}
	why, err := w.whyNotEmpty(ctx)
	switch {
	case err != nil || why == "":
	case strings.Contains(why, "EAGAIN"): // Ceph has yet to notice that the OSDs were stopped: the step asks again
		err = lifecycle.Errorf(lifecycle.Unavailable, "ncn.DestroyOSDs", w.facts.Node.Name, "Ceph cannot tell whether its OSDs are empty (%s)", why)
	default:
		err = lifecycle.Errorf(lifecycle.Precondition, "ncn.DestroyOSDs", w.facts.Node.Name, "its OSDs are needed again (%s); make a new plan", why)
	}
	return err
}

func (w *work) whyNotEmpty(ctx context.Context) (string, error) {
	if len(w.facts.OSDs.All) == 0 {
		return "", nil
	}
	answer, err := w.ceph(ctx, "ncn.ceph-empty", w.facts.OSDs.list(w.facts.OSDs.All)...)
	if answer = strings.TrimSpace(answer); answer == "empty" {
		return "", err
	}
	return cmp.Or(answer, "ceph osd safe-to-destroy failed without a message"), err
}

func (w *work) cephOSD(ctx context.Context, action string, osds []int) error {
	if len(osds) == 0 {
		return nil
	}
	_, err := w.ceph(ctx, "ncn.ceph-osd", append([]string{action}, w.facts.OSDs.list(osds)...)...)
	return err
}

func (w *work) drainOSDsStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "osds-drain", Effect: lifecycle.Idempotent, Timeout: moveTimeout,
		Summary: "have Ceph move the data of " + w.facts.OSDs.String() + " to other nodes",
		Before:  w.sameOSDs,
		Do: func(ctx context.Context) error {
			if err := w.cephOSD(ctx, "out", w.facts.OSDs.All); err != nil {
				return err
			}
			what := "Ceph to move the data of " + w.facts.OSDs.String() + " to other nodes"
			return lifecycle.Wait(ctx, what, 6*w.site.pollInterval(), moveTimeout, func(ctx context.Context) (bool, string, error) {
				why, err := w.whyNotEmpty(ctx)
				if err == nil && why != "" {
					err = lifecycle.SafePoint(ctx)
				}
				return err == nil && why == "", why, err
			})
		},
	}
}

// mayDestroy is every check before the node is turned off to be erased at its next boot.
func (w *work) mayDestroy(ctx context.Context) error {
	for _, check := range []func(context.Context) error{w.keepsOSDs, w.sameOSDs, w.emptyOSDs, w.cephIsStopped, w.mayErase} {
		if err := check(ctx); err != nil {
			return err
		}
	}
	return nil
}

// turnedOff is the Done function of the power-off. If the next boot destroys OSDs, turnedOff refuses a node that was off before this
// run turned it off: its disks cannot be compared with the plan, and the armed boot would erase any disk.
func (w *work) turnedOff(ctx context.Context) (bool, error) {
	off, err := w.seenOff(ctx)
	if e, _ := lifecycle.ExecutionFrom(ctx); off && w.facts.OSDs != nil && !e.Begun {
		return false, lifecycle.Errorf(lifecycle.Precondition, "ncn.DestroyOSDs", w.facts.Node.Name,
			"the node is off, and this run has not turned it off, so that its disks cannot be checked: turn it on, run the operation post-rebuild, and make a new plan")
	}
	return off, err
}

// armOffStep arms a node that is off: no boot but that of this run can destroy the OSDs.
func (w *work) armOffStep() lifecycle.Step {
	s := w.armStep()
	s.Summary = "set metal.no-wipe=0: " + w.facts.Node.Name + " destroys " + w.facts.OSDs.String() + " at its next boot"
	s.Before = func(ctx context.Context) error {
		if err := w.emptyOSDs(ctx); err != nil {
			return err
		}
		off, err := w.seenOff(ctx)
		if err == nil && !off {
			err = lifecycle.Errorf(lifecycle.Precondition, "ncn.DestroyOSDs", w.facts.Node.Name, "the node is on again, and was not armed; make a new plan")
		}
		return err
	}
	return s
}

// purgeOSDsStep has Ceph forget the OSDs, once they are seen to be gone.
func (w *work) purgeOSDsStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "osds-purge", Effect: lifecycle.Idempotent, Summary: "have Ceph forget " + w.facts.OSDs.String(),
		Before: func(ctx context.Context) error {
			if lifecycle.InDryRun(ctx) {
				return lifecycle.NotYet
			}
			if err := w.identify(ctx); err != nil {
				return err
			}
			volumes, err := w.volumeTags(ctx)
			for name, tags := range volumes {
				if osd, ok := osdOf(tags, w.facts.OSDs.FSID); ok && err == nil && slices.Contains(w.facts.OSDs.All, osd) {
					err = lifecycle.Errorf(lifecycle.Precondition, "ncn.DestroyOSDs", w.facts.Node.Name, "its boot did not erase osd.%d on %s; look at its console", osd, name)
				}
			}
			return err
		},
		Do: func(ctx context.Context) error { return w.cephOSD(ctx, "purge", w.facts.OSDs.All) },
	}
}

// forgetOSDsStep removes from the restored files what belongs to the destroyed OSDs. It is a step of its own: once Ceph makes new
// OSDs, which get the same numbers, these have their files in the same place.
func (w *work) forgetOSDsStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "osds-forget", Effect: lifecycle.Idempotent, Summary: "remove the restored files of " + w.facts.OSDs.String(),
		Before: w.identify,
		Do: func(ctx context.Context) error {
			return w.changeNode(ctx, "ncn.osds-forget", append([]string{w.facts.OSDs.FSID}, w.facts.OSDs.list(w.facts.OSDs.All)...)...)
		},
	}
}

// osdsAtEnd has Ceph use the OSDs again that this run took out of service and did not destroy.
func (w *work) osdsAtEnd() lifecycle.Step {
	return lifecycle.Step{
		ID: "osds-at-end", Effect: lifecycle.Idempotent, Summary: "have Ceph use " + w.facts.OSDs.String() + " again if they were not destroyed",
		Do: func(ctx context.Context) error {
			if lifecycle.LastRecord(ctx, "osds-drain").Type == "" || w.systemMayBeGone(ctx) {
				return nil
			}
			return w.cephOSD(ctx, "in", w.facts.OSDs.In)
		},
	}
}

// systemMayBeGone reports whether the node's installation may be gone.
func (w *work) systemMayBeGone(ctx context.Context) bool {
	return succeeded(ctx, "wipe") || w.facts.OSDs != nil && lifecycle.LastRecord(ctx, "power-on").Type != ""
}

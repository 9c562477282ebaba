package ceph

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// This file decides whether the OSDs of a dead node can be destroyed without moving their data
// first. Ceph has no command for that: "osd ok-to-stop" accepts any OSD that is down, and "osd
// safe-to-destroy" accepts none until all placement groups are clean (mgr/DaemonServer.cc).

// placementGroups is the parsed output of ceph-groups.sh.
type placementGroups struct {
	all     []placementGroup
	unfound int64 // objects whose newest version is on no running OSD
}

type placementGroup struct {
	ID     string `json:"pgid"`
	State  string `json:"state"`  // such as "active+undersized+degraded"
	Acting []int  `json:"acting"` // the OSDs that serve the group
}

func (c Client) readPlacementGroups(ctx context.Context, host string) (placementGroups, error) {
	response, err := c.runOnOtherStorageNode(ctx, host, groupsScript)
	if err != nil {
		return placementGroups{}, err
	}

	var list struct {
		IsReady bool             `json:"pg_ready"`
		Groups  []placementGroup `json:"pg_stats"`
	}
	var sums struct {
		Map struct {
			Groups struct {
				Sum struct {
					Unfound *int64 `json:"num_objects_unfound"`
				} `json:"stat_sum"`
			} `json:"pg_stats_sum"`
		} `json:"pg_map"`
	}
	if err := decodeSequence(response, &list, &sums); err != nil {
		return placementGroups{}, lifecycle.Precondition.Errorf("cannot parse the output of ceph pg dump: %w", err)
	}

	unfound := sums.Map.Groups.Sum.Unfound
	if !list.IsReady || len(list.Groups) == 0 || unfound == nil {
		return placementGroups{}, lifecycle.Unavailable.Errorf(
			"the Ceph manager has not reported on placement groups yet; see ceph pg dump")
	}
	return placementGroups{list.Groups, *unfound}, nil
}

func (g placementGroup) is(state string) bool {
	return slices.Contains(strings.Split(g.State, "+"), state)
}

// hasCompleteCopies reports whether every acting OSD has all of the group's objects. Backfilling is
// harmless because its target is not in the acting set, whereas a recovering OSD is (Ceph
// documentation, "Placement Group States"). An unknown state counts as incomplete.
func (g placementGroup) hasCompleteCopies() bool {
	harmless := strings.Fields("active clean undersized degraded remapped scrubbing deep snaptrim snaptrim_wait " +
		"backfilling backfill_wait backfill_toofull forced_backfill")
	isHarmful := func(state string) bool { return !slices.Contains(harmless, state) }
	return g.is("active") && !slices.ContainsFunc(strings.Split(g.State, "+"), isHarmful)
}

// minSurvivingHosts is how many other nodes must hold the data of a group that is missing a copy.
const minSurvivingHosts = 2

// whyNeeded returns why Ceph may still need the node's OSDs, or "" if they are down and all data is
// on other nodes.
func (p placementGroups) whyNeeded(cluster cephOSDs, node string) string {
	hostOf := map[int]string{} // by ID, for running OSDs only
	for _, host := range cluster.tree.Nodes {
		if host.Type != "host" {
			continue
		}
		for _, osd := range cluster.osdsOfHost(host.Name) {
			if host.Name == node && osd.Status != "down" && osd.Status != "destroyed" {
				return fmt.Sprintf("osd.%d is not down", osd.ID)
			}
			if osd.Status == "up" {
				hostOf[osd.ID] = host.Name
			}
		}
	}

	if p.unfound > 0 {
		return fmt.Sprintf("Ceph has unfound objects (%d)", p.unfound)
	}
	for _, g := range p.all {
		if !g.hasCompleteCopies() {
			return fmt.Sprintf("placement group %s is %s", g.ID, g.State)
		}
		hosts := map[string]bool{}
		for _, osd := range g.Acting {
			switch {
			case hostOf[osd] != "":
				hosts[hostOf[osd]] = true
			case osd != missingShard:
				return fmt.Sprintf("placement group %s relies on osd.%d, which is not running", g.ID, osd)
			}
		}
		hasTooFewCopies := len(hosts) < minSurvivingHosts && !g.is("clean")
		if len(hosts) == 0 || hasTooFewCopies {
			return fmt.Sprintf("placement group %s has its data on fewer than %d other nodes", g.ID,
				minSurvivingHosts)
		}
	}
	return ""
}

// missingShard marks an empty slot in the acting set of an erasure-coded pool (CRUSH_ITEM_NONE).
const missingShard = 1<<31 - 1

// countDegraded returns the number of groups that may be missing a copy.
func (p placementGroups) countDegraded() (n int) {
	for _, g := range p.all {
		if !g.hasCompleteCopies() || g.is("undersized") || g.is("degraded") {
			n++
		}
	}
	return n
}

// checkDataSurvives returns an error unless the node's OSDs are down and all data is on other
// nodes.
func (h Host) checkDataSurvives(ctx context.Context, cluster cephOSDs) error {
	groups, err := h.Client.readPlacementGroups(ctx, h.Machine.Node.Name)
	if err != nil {
		return err
	}
	if why := groups.whyNeeded(cluster, h.Machine.Node.Name); why != "" {
		return lifecycle.Precondition.Errorf("Ceph cannot move the data of the node's OSDs, and may still need "+
			"them: %s; keep their disks, see ceph health detail, and try again once that is resolved", why)
	}
	return nil
}

// backfillStep returns the step that waits until the new OSDs have restored redundancy.
func (h Host) backfillStep() lifecycle.Step {
	node := h.Machine.Node.Name
	return lifecycle.Step{
		ID: "ceph-backfill", Effect: lifecycle.Read, Timeout: moveTimeout,
		Summary: "wait until Ceph has filled the new OSDs of " + node + " and redundancy is restored",
		Help: "Run ceph status. Keep all other storage nodes in service until the backfill ends, " +
			"then continue the job.",
		Do: func(ctx context.Context) error {
			return lifecycle.Wait(ctx, "Ceph to fill the new OSDs of "+node, 6*h.Machine.PollInterval(), moveTimeout,
				func(ctx context.Context) (bool, string, error) {
					groups, err := h.Client.readPlacementGroups(ctx, node)
					degraded := groups.countDegraded()
					why := fmt.Sprintf("%d of %d placement groups are missing a copy", degraded, len(groups.all))
					return err == nil && degraded == 0, why, err
				})
		},
	}
}

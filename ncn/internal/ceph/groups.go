package ceph

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// This file decides whether the OSDs of a dead node may be given up without moving their data.
// Ceph has no command for that: "osd ok-to-stop" passes any OSD that is down, and "osd
// safe-to-destroy" passes none until all placement groups are clean (mgr/DaemonServer.cc).

// placementGroups is the parsed output of ceph-groups.sh.
type placementGroups struct {
	all     []placementGroup
	unfound int64 // objects of which no running OSD has the newest version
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
	dec := json.NewDecoder(strings.NewReader(response))
	if err = dec.Decode(&list); err == nil {
		err = dec.Decode(&sums)
	}

	switch unfound := sums.Map.Groups.Sum.Unfound; {
	case err != nil:
		return placementGroups{}, lifecycle.Precondition.Errorf("the output of ceph pg dump cannot be read: %w", err)
	case !list.IsReady || len(list.Groups) == 0 || unfound == nil:
		return placementGroups{}, lifecycle.Unavailable.Errorf(
			"Ceph's manager has no report of the placement groups yet; see ceph pg dump")
	default:
		return placementGroups{list.Groups, *unfound}, nil
	}
}

func (g placementGroup) is(state string) bool {
	return slices.Contains(strings.Split(g.State, "+"), state)
}

// hasCompleteCopies reports whether each acting OSD has all objects of the group. The target of a
// backfill is not acting, but an OSD that recovers is (Ceph's documentation, "Placement Group
// States"). An unknown state counts as a no.
func (g placementGroup) hasCompleteCopies() bool {
	harmless := strings.Fields("active clean undersized degraded remapped scrubbing deep snaptrim snaptrim_wait " +
		"backfilling backfill_wait backfill_toofull forced_backfill")
	isHarmful := func(state string) bool { return !slices.Contains(harmless, state) }
	return g.is("active") && !slices.ContainsFunc(strings.Split(g.State, "+"), isHarmful)
}

// minSurvivingHosts is on how many other nodes a group that is missing a copy must have its data.
const minSurvivingHosts = 2

// whyNeeded returns "" if the node's OSDs are down, and all data are on other nodes.
func (p placementGroups) whyNeeded(c cephOSDs, node string) string {
	hostOf := map[int]string{} // of the OSDs that run
	for _, host := range c.tree.Nodes {
		if host.Type != "host" {
			continue
		}
		for _, osd := range c.osdsOfHost(host.Name) {
			if host.Name == node && osd.Status != "down" && osd.Status != "destroyed" {
				return fmt.Sprintf("osd.%d is not down", osd.ID)
			}
			if osd.Status == "up" {
				hostOf[osd.ID] = host.Name
			}
		}
	}

	if p.unfound > 0 {
		return fmt.Sprintf("%d objects are unfound", p.unfound)
	}
	for _, g := range p.all {
		if !g.hasCompleteCopies() {
			return fmt.Sprintf("the placement group %s is %s", g.ID, g.State)
		}
		hosts := map[string]bool{}
		for _, osd := range g.Acting {
			switch {
			case hostOf[osd] != "":
				hosts[hostOf[osd]] = true
			case osd != missingShard:
				return fmt.Sprintf("the placement group %s relies on osd.%d, which does not run", g.ID, osd)
			}
		}
		hasTooFewCopies := len(hosts) < minSurvivingHosts && !g.is("clean")
		if len(hosts) == 0 || hasTooFewCopies {
			return fmt.Sprintf("the placement group %s has its data on fewer than %d other nodes", g.ID,
				minSurvivingHosts)
		}
	}
	return ""
}

// missingShard stands for no OSD in the acting set of an erasure-coded pool (CRUSH_ITEM_NONE).
const missingShard = 1<<31 - 1

// countDegraded returns how many groups may lack a copy.
func (p placementGroups) countDegraded() (n int) {
	for _, g := range p.all {
		if !g.hasCompleteCopies() || g.is("undersized") || g.is("degraded") {
			n++
		}
	}
	return n
}

// checkDataSurvives refuses unless the node's OSDs are down, and all data are on other nodes.
func (h Host) checkDataSurvives(ctx context.Context, c cephOSDs) error {
	groups, err := h.Client.readPlacementGroups(ctx, h.Machine.Node.Name)
	if err != nil {
		return err
	}
	if why := groups.whyNeeded(c, h.Machine.Node.Name); why != "" {
		return lifecycle.Precondition.Errorf("Ceph cannot move the data of the node's OSDs, and may still need "+
			"them: %s; keep their disks, see ceph health detail, and try again when that has ended", why)
	}
	return nil
}

// backfillStep waits until the new OSDs have restored the redundancy.
func (h Host) backfillStep() lifecycle.Step {
	node := h.Machine.Node.Name
	return lifecycle.Step{
		ID: "ceph-backfill", Effect: lifecycle.Read, Timeout: moveTimeout,
		Summary: "wait until Ceph has filled the new OSDs of " + node + ", and all data have all copies again",
		Help:    "Run ceph status. Take no other storage node out until the backfill ends, then continue the job.",
		Do: func(ctx context.Context) error {
			return lifecycle.Wait(ctx, "Ceph to fill the new OSDs of "+node, 6*h.Machine.PollInterval(), moveTimeout,
				func(ctx context.Context) (bool, string, error) {
					groups, err := h.Client.readPlacementGroups(ctx, node)
					degraded := groups.countDegraded()
					why := fmt.Sprintf("%d of %d placement groups lack a copy", degraded, len(groups.all))
					return err == nil && degraded == 0, why, err
				})
		},
	}
}

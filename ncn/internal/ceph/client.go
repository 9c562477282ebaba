// Package ceph provides a client for the storage nodes' Ceph cluster, and the steps that remove a
// storage node from Ceph and add it back.
package ceph

import (
	"cmp"
	"context"
	"regexp"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/nodelist"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// Client runs administrative commands that concern a host. It tries each of the other storage nodes
// until one succeeds, because the host itself may have no Ceph keys, or a new SSH host key, while
// it is being installed.
type Client struct {
	Inventory lifecycle.Inventory
	Exec      lifecycle.Runner
	// AcceptsWarnings makes HEALTH_WARN count as healthy.
	AcceptsWarnings bool
}

const (
	statusScript = "ncn.ceph-status"
	groupsScript = "ncn.ceph-groups"
	startsScript = "ncn.ceph-starts"
	imagesScript = "ncn.ceph-images"
)

func (c Client) runOnOtherStorageNode(ctx context.Context, host, script string, args ...string) (string, error) {
	nodes, err := nodelist.OfRole(ctx, c.Inventory, nil, lifecycle.Storage)
	if err != nil {
		return "", err
	}

	err = lifecycle.Precondition.Errorf("cannot query Ceph: there is no other storage node")
	for _, n := range nodes {
		if n.Name == host {
			continue
		}
		if err := lifecycle.CheckLease(ctx); err != nil {
			return "", err
		}

		run := func(ctx context.Context) (lifecycle.Result, error) {
			return machine.Machine{Node: n, Exec: c.Exec}.Run(ctx, machine.ScriptCommand(script, args...))
		}
		var out lifecycle.Result
		isQuery := script == statusScript || script == groupsScript || script == startsScript || script == imagesScript
		if isQuery {
			out, err = machine.QueryWithTimeout(ctx, run)
		} else {
			out, err = run(ctx)
		}
		if err == nil {
			return string(out.Stdout), nil
		}
		if ctx.Err() != nil {
			break
		}
	}
	return "", err
}

// HostStatus returns the health of the cluster, and the state of a host's daemons.
func (c Client) HostStatus(ctx context.Context, host string) (HostStatus, error) {
	out, err := c.runOnOtherStorageNode(ctx, host, statusScript, host)
	status := parseHostStatus(out)
	if c.AcceptsWarnings && status.OnlyWarns {
		status.Healthy = true
	}
	return status, err
}

// changeNoOut sets or unsets the host's noout flag, which keeps Ceph from marking its OSDs out.
func (c Client) changeNoOut(ctx context.Context, host, action string) error {
	_, err := c.runOnOtherStorageNode(ctx, host, "ncn.ceph-noout", action, host)
	return err
}

// markOrPurgeOSDs marks OSDs of the host "in" or "out", or purges them.
func (c Client) markOrPurgeOSDs(ctx context.Context, host, action string, osds []int) error {
	if len(osds) == 0 {
		return nil
	}
	_, err := c.runOnOtherStorageNode(ctx, host, "ncn.ceph-osd", append([]string{action}, formatOSDIDs(osds)...)...)
	return err
}

// whyUnsafeToDestroy returns why the host's OSDs are not safe to destroy, or "" if they are.
func (c Client) whyUnsafeToDestroy(ctx context.Context, host string, osds []int) (string, error) {
	if len(osds) == 0 {
		return "", nil
	}
	response, err := c.runOnOtherStorageNode(ctx, host, "ncn.ceph-empty", formatOSDIDs(osds)...)
	if response = strings.TrimSpace(response); response == "empty" {
		return "", err
	}
	return cmp.Or(response, "ceph osd safe-to-destroy failed without a message"), err
}

func formatOSDIDs(osds []int) (args []string) {
	for _, osd := range osds {
		args = append(args, strconv.Itoa(osd))
	}
	return args
}

// LastStart returns the newest OSD map epoch in which one of the host's OSDs came up, or 0 for a
// host without OSDs. The epoch increases each time the host returns to service.
func (c Client) LastStart(ctx context.Context, host string) (int, error) {
	out, err := c.runOnOtherStorageNode(ctx, host, startsScript, host)
	if err != nil {
		return 0, err
	}
	return parseLastStart(out)
}

var osdStartPattern = regexp.MustCompile(`(?m)^osd\.(\d+) .* up_from (\d{1,9}) `)

// parseLastStart parses the output of ceph-starts.sh.
func parseLastStart(out string) (last int, err error) {
	first, osdMap, _ := strings.Cut(out, "\n")
	osds, ok := strings.CutPrefix(first, "osds ")
	if !ok || osdMap == "" {
		return 0, lifecycle.Unavailable.Errorf("Ceph did not list the node's OSDs; see ceph osd dump")
	}

	starts := map[string]int{}
	for _, match := range osdStartPattern.FindAllStringSubmatch(osdMap, -1) {
		starts[match[1]], _ = strconv.Atoi(match[2]) // cannot fail: at most 9 digits
	}
	for osd := range strings.FieldsSeq(osds) {
		start, ok := starts[osd]
		if !ok {
			return 0, lifecycle.Unavailable.Errorf("Ceph does not report when osd.%.20s came up; see ceph osd dump",
				osd)
		}
		last = max(last, start)
	}
	return last, nil
}

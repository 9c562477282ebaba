package itest_test

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// cephNodes connects fake nodes to a real Ceph. Scripts that query or change Ceph run on both.
type cephNodes struct {
	lifecycle.Runner
	l *cephLab
}

// Run implements lifecycle.Runner.
func (n cephNodes) Run(ctx context.Context, node lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	out, err := n.Runner.Run(ctx, node, c)
	if err != nil {
		return out, err
	}

	switch c.Name {
	case "ncn.ceph-service":
		n.l.stopDaemons(hostNumber(node.Name))
	case "ncn.ceph-status", "ncn.ceph-noout", "ncn.ceph-osds", "ncn.ceph-empty", "ncn.ceph-osd", "ncn.ceph-return",
		"ncn.ceph-groups", "ncn.ceph-starts":
		out, err = n.l.Run(ctx, node, c)
	}

	// Start the daemons, as the orchestrator would on a real node.
	if c.Name == "ncn.ceph-return" && err == nil {
		host := hostNumber(c.Args[0])
		n.l.startMonitor(host)
		if osds := n.l.mustRunCeph("osd", "ls-tree", c.Args[0]); osds == "" {
			n.l.makeOSDs(host)
		} else {
			n.l.startOSDs(host)
		}
	}
	return out, err
}

// TestCeph rebuilds fake storage nodes that belong to a real Ceph cluster.
func TestCeph(t *testing.T) {
	level.SkipUnlessFull(t, "starts a Ceph cluster")

	l := startCeph(t, 4)
	cluster := fakes.New(fakes.Layout{
		Release: fakes.CSM12, Masters: 1, Storage: 4, POST: time.Millisecond, Boot: 4 * time.Millisecond,
		Erase: time.Millisecond, PowerDelay: time.Millisecond,
	})
	site := cluster.Site()
	site.Exec = cephNodes{Runner: site.Exec, l: l}
	site.PollInterval = 50 * time.Millisecond
	site.SettleTime = time.Millisecond
	site.Observer = func(e lifecycle.Event) { t.Log(e.Time.Format(time.TimeOnly), e.Type, e.Step, e.Detail) }
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()

	// An ordinary rebuild restarts the node's OSDs.
	restarted, other := l.readStarts("ncn-s002"), l.readStarts("ncn-s003")
	require.Len(t, other, 2)
	require.Empty(t, l.readStarts("ncn-s009"))
	require.NoError(t, ncn.Rebuild(ctx, site.Host("ncn-s002"), ncn.Storage))
	require.Greater(t, slices.Min(l.readStarts("ncn-s002")), slices.Max(restarted))

	// Replacing the OSDs of one node does not affect those of another.
	kept := readOSDUUID(l, "osd.2 ")
	require.NoError(t, ncn.Rebuild(ctx, site.Host("ncn-s001"), ncn.Storage, ncn.Accept(ncn.LossOSDs, "test")))
	require.Equal(t, kept, readOSDUUID(l, "osd.2 "))
	l.waitHealthy() // the manager reports the peering of the new OSDs seconds late
	require.Empty(t, cluster.Check())

	// While a host is down, no other host may be rebooted or lose its OSDs.
	l.takeHostDown(3)
	reboot := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"ncn-s001"}}
	preview, err := job.New(site.Journal, ncn.Kind(site)).Preview(ctx, reboot)
	require.NoError(t, err)
	require.Contains(t, fmt.Sprint(preview.Job.Hosts[0].Steps), "host ncn-s003 (root=default) (2 osds) is down")

	l.mustRunCeph("osd", "out", "4", "5") // as Ceph does after ten minutes
	require.Equal(t, other, l.readStarts("ncn-s003"), "an OSD that is down and out keeps its epoch")
	err = ncn.Rebuild(ctx, site.Host("ncn-s001"), ncn.Storage, ncn.Accept(ncn.LossOSDs, "test"))
	require.ErrorContains(t, err, "has 3 copies on as many nodes, and too few other nodes (2)")
}

// readStarts returns the epochs in which the OSDs of a host came up, as ncn reads them.
func (l *cephLab) readStarts(host string) (epochs []int) {
	command := lifecycle.Command{Script: ncn.Scripts()["ncn.ceph-starts"], Args: []string{host}}
	out, err := l.Run(l.t.Context(), lifecycle.Node{}, command)
	require.NoError(l.t, err)

	osds, osdMap, _ := strings.Cut(string(out.Stdout), "\n")
	for _, osd := range strings.Fields(osds)[1:] {
		match := regexp.MustCompile(`(?m)^osd\.` + osd + ` .* up_from (\d+) `).FindStringSubmatch(osdMap)
		require.NotNil(l.t, match, osdMap)
		epoch, _ := strconv.Atoi(match[1])
		epochs = append(epochs, epoch)
	}
	return epochs
}

// readOSDUUID returns the UUID of an OSD.
func readOSDUUID(l *cephLab, osd string) string {
	for line := range strings.Lines(l.mustRunCeph("osd", "dump")) {
		if strings.HasPrefix(line, osd) {
			return line[strings.LastIndex(line, " "):]
		}
	}
	return ""
}

package itest_test

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/slurm"
	"github.com/ncnkit/lifecycle/journal"
)

var slurmRounds = flag.Int("slurm.rounds", 0, "rounds of the comparison with scontrol reboot ASAP")

const (
	benchNodes = 24
	benchBoot  = time.Minute
)

// jobStream keeps all nodes busy with jobs of 30 s. The first jobs are staggered, so that the
// longest wait for a job is the same whenever a side begins. The jobs log their own times, so that
// measuring costs no RPC.
const jobStream = `#!/bin/sh
f=@/jobs/$SLURMD_NODENAME.$SLURM_JOB_ID
echo $$ >$f
date +%s%N >>@/$SLURMD_NODENAME.starts
sleep $((SLURM_ARRAY_TASK_ID <= 24 ? SLURM_ARRAY_TASK_ID * 30 / 24 : 30))
date +%s%N >>@/$SLURMD_NODENAME.ends
rm $f
`

// disruption is the time from the end of a node's last job before its reboot to the start of the
// next.
type disruption struct{ from, to time.Time }

// rebootCost is the result of one side's turn.
type rebootCost struct {
	began, verified  time.Time // verified is the end of the first node's verification, or began
	disruptions      []disruption
	ownRPCs, allRPCs int
}

// summarizeDisruptions returns the seconds until the last node has a job again, and the mean idle
// time of a node, both counted from start.
func summarizeDisruptions(disruptions []disruption, start time.Time) (duration, idle float64) {
	for _, gap := range disruptions {
		duration = max(duration, gap.to.Sub(start).Seconds())
		idle += min(gap.to.Sub(gap.from), gap.to.Sub(start)).Seconds()
	}
	return duration, idle / float64(len(disruptions))
}

// TestSlurmRebootCost reboots a busy machine with Slurm's own command and with a session, in turns.
// The session has the default times, and all nodes may boot at once.
func TestSlurmRebootCost(t *testing.T) {
	if *slurmRounds == 0 {
		t.Skip("a benchmark: run it with -slurm.rounds=3")
	}

	for round := range *slurmRounds {
		var asap, ours rebootCost
		t.Run("ASAP", func(t *testing.T) { asap = measureReboot(t, rebootASAP) })
		t.Run("session", func(t *testing.T) { ours = measureReboot(t, rebootBySession) })
		require.False(t, t.Failed())

		peerTime, peerIdle := summarizeDisruptions(asap.disruptions, asap.began)
		ourTime, ourIdle := summarizeDisruptions(ours.disruptions[1:], ours.verified) // without the first node
		wholeTime, wholeIdle := summarizeDisruptions(ours.disruptions, ours.began)
		t.Logf("slurm reboot, round %d: after the verification %.0f s against %.0f s (%.2f), "+
			"idle per node %.1f s against %.1f s (%.2f); "+
			"with the verification %.0f s (%.2f), idle %.1f s (%.2f); no job killed; "+
			"own RPCs %d against %d, all RPCs %d against %d",
			round+1, ourTime, peerTime, ourTime/peerTime,
			ourIdle, peerIdle, ourIdle/peerIdle,
			wholeTime, wholeTime/peerTime, wholeIdle, wholeIdle/peerIdle,
			ours.ownRPCs, asap.ownRPCs, ours.allRPCs, asap.allRPCs)
	}
}

func rebootASAP(l *slurmLab) (verified time.Time) {
	verified = time.Now()
	l.runShell("scontrol reboot ASAP nextstate=RESUME ALL")
	return verified
}

func rebootBySession(l *slurmLab) (verified time.Time) {
	c := slurmCase{l, crus.Session{
		Spec: crus.Spec{
			Partition: "batch", Order: crus.OrderAsFree, UpgradeStepSize: benchNodes, WorkloadManagerType: "slurm",
		},
		WLM: slurm.New(slurm.Config{Runner: l}), Journal: journal.NewMemory(),
	}}
	c.useRecipe()

	require.NoError(l.t, crus.Run(l.t.Context(), c.session, lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Type == lifecycle.EventEnd && verified.IsZero() {
			verified = e.Time
		}
	})))
	return verified
}

func measureReboot(t *testing.T, reboot func(*slurmLab) time.Time) (cost rebootCost) {
	var nodes []string
	for i := range benchNodes {
		nodes = append(nodes, fmt.Sprintf("cn%02d", i+1))
	}
	l := startSlurm(t, nodes, "ResumeTimeout=600")
	var offAt sync.Map
	l.bootTime = benchBoot
	l.whileOff = func(node string) { offAt.Store(node, time.Now()) }

	l.writeFile("stream", jobStream)
	l.runShell("sbatch -o /dev/null --array=1-1000 stream")
	defer func() {
		for _, node := range nodes {
			l.cancelJobs(node)
		}
	}()
	time.Sleep(35 * time.Second) // until the first jobs have ended

	l.runShell("sdiag --reset")
	cost.began = time.Now()
	cost.verified = reboot(l)

	for _, node := range nodes {
		var gap disruption
		require.Eventually(t, func() bool {
			off, isOff := offAt.Load(node)
			if isOff {
				gap = l.findDisruption(node, off.(time.Time))
			}
			return !gap.to.IsZero()
		}, 10*time.Minute, time.Second, "a job on %s after its reboot", node)
		cost.disruptions = append(cost.disruptions, gap)
	}
	slices.SortFunc(cost.disruptions, func(a, b disruption) int { return a.to.Compare(b.to) })
	cost.ownRPCs, cost.allRPCs = l.countRPCs()

	require.Equal(t, benchNodes, l.countBoots())
	require.Empty(t, l.killed)
	return cost
}

// findDisruption returns the gap between a node's jobs in which the node went off.
func (l *slurmLab) findDisruption(node string, off time.Time) (gap disruption) {
	for _, end := range l.readTimes(node + ".ends") {
		if end.Before(off) {
			gap.from = end
		}
	}

	starts := l.readTimes(node + ".starts")
	if i := slices.IndexFunc(starts, off.Before); i >= 0 {
		gap.to = starts[i]
	}
	return gap
}

func (l *slurmLab) readTimes(file string) (times []time.Time) {
	text, _ := os.ReadFile(l.filePath(file))
	for word := range strings.FieldsSeq(string(text)) {
		nanoseconds, _ := strconv.ParseInt(word, 10, 64)
		times = append(times, time.Unix(0, nanoseconds))
	}
	return times
}

var (
	rpcCount   = regexp.MustCompile(`(?m)^\s+([A-Z_]+) +\( *\d+\) count:(\d+)`)
	commandRPC = regexp.MustCompile(`_INFO|UPDATE_NODE|REBOOT_NODES`)
)

// countRPCs returns the RPCs of scontrol and squeue, and all that slurmctld has served, including
// those for the jobs.
func (l *slurmLab) countRPCs() (own, all int) {
	out, err := l.newCommand(l.t.Context(), "sdiag").Output()
	require.NoError(l.t, err)

	for _, found := range rpcCount.FindAllStringSubmatch(string(out), -1) {
		count, _ := strconv.Atoi(found[2])
		all += count
		if commandRPC.MatchString(found[1]) && found[1] != "REQUEST_STATS_INFO" {
			own += count
		}
	}
	return own, all
}

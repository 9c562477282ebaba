package main

import (
	"context"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

const jobID, version = "firmware-2.1", "2.1"

var nodes = []string{"ncn-w001", "ncn-w002", "ncn-w003"}

// hardware is a fake cluster whose nodes have firmware and sensors.
type hardware struct {
	*fakes.Cluster
	isFanBroken atomic.Bool

	mu       sync.Mutex
	flashes  map[string]int    // by node
	stagedAt map[string]string // by node: the boot ID at the last flash
}

var layout = fakes.Layout{Workers: 5}

// newHardware returns a cluster that fails the test for each violated invariant.
func newHardware(t *testing.T) *hardware { return addFirmware(fakes.NewCluster(t, layout)) }

func addFirmware(cluster *fakes.Cluster) *hardware {
	h := &hardware{Cluster: cluster, flashes: map[string]int{}, stagedAt: map[string]string{}}

	h.HandleCommand("action.firmware", func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.flashes[m.Name()]++
		h.stagedAt[m.Name()] = m.BootID()
		m.Reboot()
		return nil
	})

	h.HandleCommand("action.firmware.check", func(m *fakes.Machine, args []string, _ io.Reader, _, _ io.Writer) error {
		h.mu.Lock()
		defer h.mu.Unlock()
		boot, isStaged := h.stagedAt[m.Name()]
		if !isStaged || boot == m.BootID() || args[1] != "version="+version {
			return &lifecycle.ExitError{Status: 1}
		}
		return nil
	})

	h.HandleCommand("sensors", func(_ *fakes.Machine, _ []string, _ io.Reader, stdout, _ io.Writer) error {
		fan := "ok"
		if h.isFanBroken.Load() {
			fan = "critical"
		}
		_, err := fmt.Fprintf(stdout, "cpu ok\nfan %s\n", fan)
		return err
	})
	return h
}

func (h *hardware) isCordoned(name string) bool {
	node, _ := h.Kubernetes().Node(name)
	return node.Unschedulable
}

func (h *hardware) requireUpgradedOnce(t *testing.T) {
	t.Helper()
	require.Equal(t, map[string]int{"ncn-w001": 1, "ncn-w002": 1, "ncn-w003": 1}, h.flashes)
	for _, name := range nodes {
		require.True(t, h.Machine(name).IsUp(), name)
		require.False(t, h.isCordoned(name), name)
	}
	require.Empty(t, h.Check())
}

func TestEachNodeIsFlashedOnceAcrossKills(t *testing.T) {
	hosts := nodes[:level.Size(1, 2, len(nodes))]
	newCluster := func(t fakes.TB) *fakes.Cluster {
		h := addFirmware(fakes.NewCluster(t, layout))
		t.Cleanup(func() {
			for _, name := range hosts {
				assert.Equal(t, 1, h.flashes[name], "flashes of %s", name)
			}
		})
		return h.Cluster
	}

	synctest.Test(t, func(t *testing.T) {
		fakes.AssertSurvivesKills(t, newCluster, func(ctx context.Context, s *ncn.Site) error {
			return upgrade(ctx, newJobService(s), jobID, version, hosts)
		})
	})
}

func TestFailedCheckKeepsTheCordonAndHaltsTheJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newHardware(t)
		jobs := newJobService(cluster.Site())
		cluster.isFanBroken.Store(true)

		err := upgrade(t.Context(), jobs, jobID, version, nodes)

		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err), err)
		require.ErrorContains(t, err, "fan critical")
		require.True(t, cluster.isCordoned("ncn-w001"))
		require.False(t, cluster.isCordoned("ncn-w002"))
		require.Equal(t, map[string]int{"ncn-w001": 1}, cluster.flashes)

		require.Error(t, upgrade(t.Context(), jobs, jobID, version, nodes), "the fan is still broken")
		require.True(t, cluster.isCordoned("ncn-w001"))

		cluster.isFanBroken.Store(false)
		require.ErrorIs(t, upgrade(t.Context(), jobs, jobID, "2.2", nodes), lifecycle.Conflict)
		require.NoError(t, upgrade(t.Context(), jobs, jobID, version, nodes))
		cluster.requireUpgradedOnce(t)
	})
}

func TestNodesWithTheVersionAreLeftAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newHardware(t)
		jobs := newJobService(cluster.Site())
		require.NoError(t, upgrade(t.Context(), jobs, jobID, version, nodes))
		changes := len(cluster.Calls())

		require.NoError(t, upgrade(t.Context(), jobs, "another-job", version, nodes))

		require.Len(t, cluster.Calls(), changes)
	})
}

// Both variants flash every node and report success, but they reboot nodes that still run pods.
func TestFakesCatchAnUnsafeVariant(t *testing.T) {
	tests := map[string]func(context.Context, *ncn.Site) error{
		"the action runs before the drain": func(ctx context.Context, s *ncn.Site) error {
			early := flash
			early.Phase = ncn.BeforeDisruption
			s.Actions = append(s.Actions, early)
			return upgrade(ctx, job.New(s.Journal, ncn.Kind(s)), jobID, version, nodes)
		},
		"a loop runs the script without a job": func(ctx context.Context, s *ncn.Site) error {
			cmd := lifecycle.Command{Name: "action.firmware", Script: "/opt/firmware/fwtool flash 2.1 && reboot"}
			for _, name := range nodes {
				if _, err := s.Host(name).Exec(ctx, cmd); err != nil {
					return err
				}
			}
			return nil
		},
	}
	for name, unsafeUpgrade := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := addFirmware(fakes.New(layout)) // unlike NewCluster, New leaves the verdict to the test

				require.NoError(t, unsafeUpgrade(t.Context(), cluster.Site()))

				violations := cluster.Check()
				require.NotEmpty(t, violations)
				require.Equal(t, "I15", violations[0].Invariant, violations)
			})
		})
	}
}

// fwtool stands in for the vendor's tool. A new version runs from the next boot on.
const fwtool = `boot=$(cat /proc/sys/kernel/random/boot_id)
case $1 in
flash)
  [ ! -e /etc/firmware.lock ] || { echo the flash is locked; exit 1; }
  echo "$2 $boot" >/etc/firmware ;;
version) [ -e /etc/firmware ] && read -r new at </etc/firmware && [ "$at" != "$boot" ] && echo "$new" || echo 1.0 ;;
sensors) echo fan ok ;;
esac
`

// In the lab, the nodes run the scripts themselves.
func TestNcnctlRefusesToContinueTheJob(t *testing.T) {
	level.SkipIfQuick(t, "builds ncnctl, and waits for nodes in real time")

	ctx := t.Context()
	ncnctl := filepath.Join(t.TempDir(), "ncnctl")
	out, err := exec.CommandContext(ctx, "go", "build", "-o", ncnctl, "../../cmd/ncnctl").CombinedOutput()
	require.NoError(t, err, "%s", out)

	l, err := lab.Start(ctx, lab.Config{Dir: t.TempDir(), Workers: 5, Speed: 300})
	require.NoError(t, err)
	defer l.Close()
	for _, name := range nodes {
		tool := fakes.File{Mode: 0o755, Data: []byte(fwtool)}
		require.NoError(t, l.Cluster().Machine(name).PutFile("/opt/firmware/fwtool", tool))
	}
	s, err := sitefile.Load(l.SiteFile())
	require.NoError(t, err)
	defer s.Close()
	jobs := newJobService(s.NCN)
	jobs.PollInterval = 20 * time.Millisecond

	canary := l.Cluster().Machine(nodes[0])
	require.NoError(t, canary.PutFile("/etc/firmware.lock", fakes.File{Mode: 0o644}))
	require.ErrorContains(t, upgrade(ctx, jobs, jobID, version, nodes), "the flash is locked")
	require.NoError(t, canary.Remove("/etc/firmware.lock"))
	before, err := jobs.Get(ctx, jobID)
	require.NoError(t, err)
	changes := len(l.Cluster().Calls())

	command := exec.CommandContext(ctx, ncnctl, "--site", l.SiteFile(), "continue", jobID)
	out, _ = command.CombinedOutput()
	const exitRefused = 3
	require.Equal(t, exitRefused, command.ProcessState.ExitCode(), "%s", out)
	require.Regexp(t, `is missing the action firmware\b`, string(out))
	after, err := jobs.Get(ctx, jobID)
	require.NoError(t, err)
	require.Equal(t, before, after)
	require.Len(t, l.Cluster().Calls(), changes)

	require.NoError(t, upgrade(ctx, jobs, jobID, version, nodes))
	after, err = jobs.Get(ctx, jobID)
	require.NoError(t, err)
	for _, h := range after.Hosts {
		require.Equal(t, job.HostDone, h.State)
		staged, err := l.Cluster().Machine(h.Name).ReadFile("/etc/firmware")
		require.NoError(t, err)
		require.Contains(t, string(staged), version+" ")
	}
	require.Empty(t, l.Violations())
}

func TestUpgradeOfStandaloneHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := addFirmware(fakes.NewCluster(t, fakes.Layout{Standalone: 3}))

		err := upgrade(t.Context(), newJobService(cluster.Site()), jobID, version, []string{"host1", "host2", "host3"})

		require.NoError(t, err)
		require.Equal(t, map[string]int{"host1": 1, "host2": 1, "host3": 1}, cluster.flashes)
	})
}

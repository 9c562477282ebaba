package direct_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/crus/crustest"
	"github.com/ncnkit/lifecycle/crus/direct"
	"github.com/ncnkit/lifecycle/crus/slurm"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/power"
)

var cos = direct.Image{Kernel: "http://images/cos/kernel", Initrd: "http://images/cos/initrd", Params: "console=tty0"}

func newTestConfig(cluster *fakes.Cluster) direct.Config {
	return direct.Config{
		BSS: cluster.BSS(), Power: cluster.Compute().Power(), WLM: cluster.Slurm(), Journal: cluster.Journal(),
		Images: map[string]direct.Image{"cos": cos, "half": {Kernel: "k"}},
		BMC:    func(_ context.Context, xname string) (power.BMC, error) { return cluster.Compute().BMC(xname), nil },
	}
}

// newTestCluster returns compute nodes without BOS, and a session that upgrades all of them.
func newTestCluster(t *testing.T, nodes int) (*fakes.Cluster, crus.Session) {
	cluster := fakes.NewCluster(t, fakes.Layout{Compute: nodes})
	compute := cluster.Compute()
	compute.CreateGroup("all", compute.Nodes()...)
	compute.CreateGroup("upgrading")
	compute.CreateGroup("failed")

	return cluster, crus.Session{Groups: cluster.Groups(), WLM: cluster.Slurm(),
		Spec: crus.Spec{
			StartingLabel: "all", UpgradingLabel: "upgrading", FailedLabel: "failed", UpgradeStepSize: 3,
			UpgradeTemplateID: "cos", WorkloadManagerType: "slurm",
		}}
}

func TestConformance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, _ := newTestCluster(t, 4)
		require.NoError(t, cluster.Slurm().Drain(t.Context(), cluster.Compute().Nodes(), "test"))
		boot := direct.New(newTestConfig(cluster))

		crustest.Boot(t, boot, crustest.Site{
			Nodes: cluster.Compute().Nodes(), Template: "cos", PollInterval: time.Second, Timeout: time.Hour,
			BootID: func(node string) (string, error) { return strconv.Itoa(cluster.Compute().BootCount(node)), nil },
		})

		require.Zero(t, cluster.Compute().BootCount(cluster.Compute().Nodes()[2]), "it was not selected")
		require.ErrorIs(t, boot.CheckCanBoot(t.Context(), "half", nil), lifecycle.Invalid)
	})
}

// Nodes that do not come back are the failed group; all others run the new image.
func TestSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, session := newTestCluster(t, 9)
		compute := cluster.Compute()
		nodes := compute.Nodes()
		compute.KeepAllNodesBusy(10 * time.Minute)
		compute.SetBootFault(nodes[1], memcompute.NeverBoots)
		compute.SetBootFault(nodes[4], memcompute.NeverRegisters)
		compute.SetBootFault(nodes[8], memcompute.IgnoresReboot)
		boot := direct.New(newTestConfig(cluster))
		session.Boot = boot
		session.MaxFailed = 4

		require.ErrorAs(t, crus.Run(t.Context(), withJournal(session, cluster.Journal())), new(*crus.NodesError))

		require.Equal(t, []string{nodes[1], nodes[4], nodes[8]}, compute.GroupMembers("failed"))
		require.Empty(t, compute.KilledJobs())
		require.LessOrEqual(t, compute.PeakDrainedNodes(), 3)
		for _, i := range []int{0, 2, 3, 5, 6, 7} {
			require.Equal(t, cos.Kernel, compute.LastBootedImage(nodes[i]))
			require.Equal(t, 1, compute.BootCount(nodes[i]))
		}
	})
}

// A node whose boot parameters are those of a management node is not turned off.
func TestManagementNodeIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, _ := newTestCluster(t, 2)
		nodes := cluster.Compute().Nodes()
		require.NoError(t, cluster.Slurm().Drain(t.Context(), nodes, "test"))
		require.NoError(t, cluster.BSS().Put(t.Context(),
			bss.Entry{Hosts: nodes[:1], Kernel: "k", Initrd: "i", Params: "metal.no-wipe=1"}))
		boot := direct.New(newTestConfig(cluster))

		require.NoError(t, boot.Start(t.Context(), "r1", "cos", nodes))
		time.Sleep(time.Hour) // long enough for a reboot

		got, err := boot.Status(t.Context(), "r1", nodes)
		require.NoError(t, err)
		require.Equal(t, crus.BootDone, got[1].State)
		require.Contains(t, got[0].Message, "management node")
		require.Zero(t, cluster.Compute().BootCount(nodes[0]))
	})
}

// Wherever the process dies, another one takes the session to its end, and each node boots once.
func TestKilledAnywhere(t *testing.T) {
	const never = 0
	total := runSessionKilledAt(t, never)
	require.Greater(t, total, int64(40))

	for kill := int64(1); kill <= total; kill++ {
		t.Run(fmt.Sprintf("point %d", kill), func(t *testing.T) { runSessionKilledAt(t, kill) })
	}
}

// runSessionKilledAt kills a session at the given kill point, resumes it, and checks its result. It
// returns the number of kill points.
func runSessionKilledAt(t *testing.T, kill int64) int64 {
	var points atomic.Int64
	synctest.Test(t, func(t *testing.T) {
		cluster, session := newTestCluster(t, 2)
		session.ID = "0b8a6f2e-5a0d-4f0e-8a51-6a0a3e6f3b11"
		var commands atomic.Int64
		cfg := newTestConfig(cluster)
		cfg.Command = func(context.Context, string, string) error { commands.Add(1); return nil }

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		first := cluster.Journal().Process("first")
		cluster.Journal().OnAppend(func(bool, journal.Lease, journal.Record) error {
			if points.Add(1) == kill {
				first.Kill()
				cancel()
			}
			return nil
		})

		cfg.Journal = first
		session.Boot = direct.New(cfg)
		_ = crus.Run(ctx, withJournal(session, first))
		isInCommand := hasUnfinishedCommand(t, cluster.Journal())

		cfg.Journal = cluster.Journal().Process("second")
		session.Boot = direct.New(cfg)
		err := crus.Run(t.Context(), withJournal(session, cfg.Journal))

		require.LessOrEqual(t, commands.Load(), int64(2))
		if isInCommand { // it is unknown whether the image was selected
			require.ErrorAs(t, err, new(*crus.NodesError))
			return
		}
		require.NoError(t, err)
		for _, node := range cluster.Compute().Nodes() {
			require.Equal(t, 1, cluster.Compute().BootCount(node))
		}
	})
	return points.Load()
}

// hasUnfinishedCommand reports whether an open run is in the middle of the site's command.
func hasUnfinishedCommand(t *testing.T, j journal.Journal) bool {
	t.Helper()
	open, err := j.Find(t.Context(), journal.Query{Open: true})
	require.NoError(t, err)

	var steps []journal.StepStatus
	for _, summary := range open {
		run, err := journal.ReadStatus(t.Context(), j, summary.Run)
		require.NoError(t, err)
		steps = append(steps, run.Steps...)
	}
	return slices.ContainsFunc(steps, func(step journal.StepStatus) bool { return step.ID == "command" && step.Begun })
}

// The process dies after it began a reboot, and someone returns the nodes to service. The
// continued reboot ends no job.
func TestReturnedToServiceMeanwhile(t *testing.T) {
	for _, jobs := range []time.Duration{10 * time.Minute, 5 * time.Hour} {
		t.Run("jobs of "+jobs.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, session := newTestCluster(t, 4)
				session.ID = "0b8a6f2e-5a0d-4f0e-8a51-6a0a3e6f3b11"
				session.UpgradeStepSize = 2
				compute := cluster.Compute()
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				first := cluster.Journal().Process("first")
				cfg := newTestConfig(cluster)
				cfg.Journal = first
				session.Boot = direct.New(cfg)

				cluster.Journal().OnAppend(func(before bool, _ journal.Lease, r journal.Record) error {
					if !before && r.Type == journal.RecordPlan && r.Plan.Kind == "crus.direct" {
						first.Kill()
						cancel()
					}
					return nil
				})
				require.ErrorIs(t, crus.Run(ctx, withJournal(session, first)), lifecycle.Canceled)
				cluster.Journal().OnAppend(nil)

				time.Sleep(20 * time.Minute) // until any reboot has ended
				require.NoError(t, cluster.Slurm().Resume(t.Context(), compute.Nodes()))
				time.Sleep(time.Minute) // Slurm pings a resumed node first
				for _, node := range compute.Nodes() {
					compute.RunJobs(node, jobs)
				}

				cfg.Journal = cluster.Journal().Process("second")
				session.Boot = direct.New(cfg)
				err := crus.Run(t.Context(), withJournal(session, cfg.Journal))

				require.Empty(t, compute.KilledJobs())
				require.NoError(t, err)
			})
		})
	}
}

// noOverrideBMC is the BMC of a Cray EX blade; package redfish reports it in the same way.
type noOverrideBMC struct{ power.Controller }

func (noOverrideBMC) BootOverride(context.Context, power.BMC) (power.Boot, error) {
	return power.Boot{}, lifecycle.Invalid.Errorf("the BMC has no boot override")
}

func (n noOverrideBMC) SetBoot(ctx context.Context, bmc power.BMC, _ power.Boot) error {
	_, err := n.BootOverride(ctx, bmc)
	return err
}

// noHistoryBSS is a boot script service that does not serve /endpoint-history.
type noHistoryBSS struct{ bss.API }

func (noHistoryBSS) LastFetchTime(context.Context, string, string) (int64, error) {
	return 0, lifecycle.NotFound
}

// testUpgradesAllNodes checks that a session boots each node once with the changed configuration.
func testUpgradesAllNodes(t *testing.T, change func(*direct.Config)) {
	synctest.Test(t, func(t *testing.T) {
		cluster, session := newTestCluster(t, 4)
		cfg := newTestConfig(cluster)
		change(&cfg)
		if cfg.BSS == nil { // nothing selects an image, so this is a plain reboot
			session.Spec = crus.Spec{Partition: "batch", UpgradeStepSize: 3, WorkloadManagerType: "slurm"}
		}
		session.Boot = direct.New(cfg)

		require.NoError(t, crus.Run(t.Context(), withJournal(session, cluster.Journal())))

		for _, node := range cluster.Compute().Nodes() {
			require.Equal(t, 1, cluster.Compute().BootCount(node))
		}
	})
}

func TestDirectBootsABlade(t *testing.T) {
	testUpgradesAllNodes(t, func(c *direct.Config) { c.Power = noOverrideBMC{c.Power} })
}

func TestDirectBootWithoutFetchHistory(t *testing.T) {
	testUpgradesAllNodes(t, func(c *direct.Config) { c.BSS = noHistoryBSS{c.BSS} })
}

func TestDirectBootWithoutBSS(t *testing.T) {
	testUpgradesAllNodes(t, func(c *direct.Config) { c.BSS, c.Images = nil, nil })

	synctest.Test(t, func(t *testing.T) {
		cluster, session := newTestCluster(t, 4)
		cfg := newTestConfig(cluster)
		cfg.BSS = nil
		session.Boot = direct.New(cfg)
		session.Journal = cluster.Journal()

		err := crus.Run(t.Context(), session)

		require.ErrorAs(t, err, &crus.FieldErrors{}, "nothing could give the nodes the image")
		require.Zero(t, cluster.Compute().PeakDrainedNodes())
	})
}

func TestShell(t *testing.T) {
	shell := direct.Shell{Runner: slurm.Local{}}

	image, err := shell.RunningImageFunc(`echo "image of $NODE"`)(t.Context(), "n1; $(id)")
	require.NoError(t, err)
	require.Equal(t, "image of n1; $(id)", image)

	require.ErrorAs(t, shell.HealthCheckFunc("false\ntrue")(t.Context(), "n1"), new(*lifecycle.ExitError))
	require.ErrorIs(t, shell.HealthCheckFunc("exit 255")(t.Context(), "n1"), lifecycle.Unavailable,
		"sshd starts after slurmd")
}

func TestFailingScriptDoesNotPass(t *testing.T) {
	for _, script := range []string{
		"pgrep -f daemon-that-is-down", "false &>/dev/null", "#!/bin/bash\nfalse\ntrue", "test $NODE != n1\r\n",
		"# health\rfalse",
	} {
		t.Run(script, func(t *testing.T) {
			require.Error(t, direct.Shell{Runner: slurm.Local{}}.HealthCheckFunc(script)(t.Context(), "n1"))
		})
	}
}

// NHC, the checker of docs/guides/slurm.md, says on standard output what is wrong.
func TestFailedHealthCheckSaysWhy(t *testing.T) {
	check := direct.Shell{Runner: slurm.Local{}}.HealthCheckFunc(
		`seq 10000; echo "/scratch is not mounted"; echo "nhc has failed" >&2; exit 1`)

	err := check(t.Context(), "cn1")

	require.ErrorContains(t, err, "/scratch is not mounted")
	require.ErrorContains(t, err, "nhc has failed")
	require.Less(t, len(err.Error()), 2000)
}

// "scontrol reboot reason=…" replaces the reason of every node before its boot.
func TestReplacedReasonDoesNotDrainTheWholeMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, session := newTestCluster(t, 9)
		cfg := newTestConfig(cluster)
		cfg.Command = func(ctx context.Context, node, _ string) error {
			return cluster.Slurm().Drain(ctx, []string{node}, "new kernel")
		}
		session.Boot = direct.New(cfg)

		require.ErrorAs(t, crus.Run(t.Context(), withJournal(session, cluster.Journal())), new(*crus.NodesError))

		nodes := cluster.Compute().Nodes()
		var idle []string
		for _, node := range nodes {
			if state, _ := cluster.Compute().SlurmState(node); state == "IDLE" {
				idle = append(idle, node)
			}
		}
		require.Equal(t, nodes[session.UpgradeStepSize:], idle, "only the first step was drained")
	})
}

// recordedOverrides records the writes to the boot override.
type recordedOverrides struct {
	power.Controller
	set []power.Boot
}

func (r *recordedOverrides) SetBoot(ctx context.Context, bmc power.BMC, b power.Boot) error {
	r.set = append(r.set, b)
	return r.Controller.SetBoot(ctx, bmc, b)
}

// overridesOfReboot reboots one node, and returns the overrides that its BMC received.
func overridesOfReboot(t *testing.T, change func(*direct.Config)) (set []power.Boot) {
	synctest.Test(t, func(t *testing.T) {
		cluster, _ := newTestCluster(t, 1)
		nodes := cluster.Compute().Nodes()
		cfg := newTestConfig(cluster)
		bmcs := &recordedOverrides{Controller: cfg.Power}
		cfg.Power = bmcs
		change(&cfg)
		require.NoError(t, cluster.Slurm().Drain(t.Context(), nodes, "test"))

		require.NoError(t, direct.New(cfg).Start(t.Context(), "r1", "cos", nodes))
		time.Sleep(time.Hour) // long enough for a reboot

		require.Equal(t, 1, cluster.Compute().BootCount(nodes[0]))
		set = bmcs.set
	})
	return set
}

// On a cluster whose nodes boot from their disks, a network boot may start the site's installer.
func TestPowerAloneKeepsTheBootOrder(t *testing.T) {
	require.Empty(t, overridesOfReboot(t, func(c *direct.Config) { c.BSS, c.Images = nil, nil }))
}

func TestBootDeviceAndFirmwareAreSettings(t *testing.T) {
	t.Run("default", func(t *testing.T) {
		require.Equal(t, []power.Boot{{Device: power.PXE, EFI: true}}, overridesOfReboot(t, func(*direct.Config) {}))
	})
	t.Run("no device", func(t *testing.T) {
		require.Empty(t, overridesOfReboot(t, func(c *direct.Config) { c.BootDevice = power.DeviceNone }))
	})
	t.Run("legacy boot from disk", func(t *testing.T) {
		require.Equal(t, []power.Boot{{Device: power.Disk}}, overridesOfReboot(t, func(c *direct.Config) {
			c.BSS = nil
			c.Images = nil
			c.BootDevice = power.Disk
			c.LegacyBoot = true
		}))
	})
	for _, device := range []power.Device{power.Disk, "toaster"} {
		t.Run("invalid with BSS: "+string(device), func(t *testing.T) {
			cfg := newTestConfig(fakes.NewCluster(t, fakes.Layout{Compute: 1}))
			cfg.BootDevice = device
			require.ErrorIs(t, direct.New(cfg).CheckCanBoot(t.Context(), "cos", nil), lifecycle.Invalid)
		})
	}
}

func withJournal(s crus.Session, j journal.Journal) crus.Session {
	s.Journal = j
	return s
}

func TestScriptGetsTheNodeAndTheImage(t *testing.T) {
	boot := direct.New(direct.Config{
		Script: `test "$NODE $IMAGE" = "n1 new"`, Shell: direct.Shell{Runner: slurm.Local{}},
	})
	nodes := []string{"n1", "n2"}

	require.NoError(t, boot.Start(t.Context(), "r1", "new", nodes))

	states, err := boot.Status(t.Context(), "r1", nodes)
	require.NoError(t, err)
	require.Equal(t, crus.BootDone, states[0].State)
	require.NotEqual(t, crus.BootDone, states[1].State)

	withCR := direct.New(direct.Config{
		Script: "# reboot\rtrue", Shell: direct.Shell{Runner: slurm.Local{}}, WLM: slurm.New(slurm.Config{}),
	})
	require.ErrorContains(t, withCR.CheckCanBoot(t.Context(), "", nodes), "carriage return")

	withoutShell := direct.New(direct.Config{Script: "true"})
	require.ErrorIs(t, withoutShell.CheckCanBoot(t.Context(), "", nodes), lifecycle.Invalid)
}

func TestScontrolRebootIsFoundInTheScript(t *testing.T) {
	tests := map[string]bool{
		"scontrol reboot $NODE": true,
		"wwctl node set $NODE\nsudo /usr/bin/scontrol -Q reboot $NODE": true,
		"ssh $NODE reboot":                  false,
		"pm -c $NODE # not scontrol reboot": false,
	}
	for script, want := range tests {
		t.Run(script, func(t *testing.T) {
			require.Equal(t, want, direct.New(direct.Config{Script: script}).Traits().UsesWLM, script)
		})
	}
}

func TestImageThatNothingSelectsOrChecksIsRefused(t *testing.T) {
	tests := map[string]struct {
		script, image string
		isChecked     bool
		want          lifecycle.Kind
	}{
		"only power":   {image: "new", want: lifecycle.Invalid},
		"plain script": {script: "ssh $NODE reboot", image: "new", want: lifecycle.Invalid},
		"checked":      {script: "ssh $NODE reboot", image: "new", isChecked: true},
		"selected":     {script: "provision $NODE $IMAGE", image: "new"},
		"plain reboot": {script: "ssh $NODE reboot"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, session := newTestCluster(t, 2)
				session.Journal = cluster.Journal()
				session.Boot = direct.New(direct.Config{
					Script: tt.script, Shell: direct.Shell{Runner: slurm.Local{}},
					Power: cluster.Compute().Power(), BMC: newTestConfig(cluster).BMC, WLM: session.WLM,
				})
				if tt.isChecked {
					session.Image = func(context.Context, string) (string, error) { return "old", nil }
				}

				_, err := job.New(session.Journal, crus.Kind(session)).Submit(t.Context(), crus.Spec{
					Partition: "batch", UpgradeStepSize: 1, UpgradeTemplateID: tt.image, WorkloadManagerType: "slurm",
				})

				require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
			})
		})
	}
}

// flakyHistoryBSS returns NotFound for the fetch history while isDown is set, as a gateway does
// that has lost its route.
type flakyHistoryBSS struct {
	bss.API
	lastFetch int64
	isDown    bool
}

func (b *flakyHistoryBSS) LastFetchTime(context.Context, string, string) (int64, error) {
	if b.isDown {
		return 0, lifecycle.NotFound
	}
	return b.lastFetch, nil
}

// A node that boots from its disk fetches no boot script, and so keeps its old image.
func TestFetchHistoryOutageDoesNotConfirmABoot(t *testing.T) {
	for name, isDownAtStart := range map[string]bool{"before the reboot": true, "after the reboot": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, _ := newTestCluster(t, 1)
				nodes := cluster.Compute().Nodes()
				require.NoError(t, cluster.Slurm().Drain(t.Context(), nodes, "test"))
				cfg := newTestConfig(cluster)
				history := &flakyHistoryBSS{API: cfg.BSS, lastFetch: time.Now().Unix() - 3600, isDown: isDownAtStart}
				cfg.BSS = history
				boot := direct.New(cfg)
				require.NoError(t, boot.Start(t.Context(), "r1", "cos", nodes))
				isDone := func() bool {
					got, _ := boot.Status(t.Context(), "r1", nodes)
					return len(got) == 1 && got[0].State == crus.BootDone
				}

				history.isDown = !isDownAtStart
				require.False(t, isDone())

				history.isDown = false
				history.lastFetch = time.Now().Unix()
				require.True(t, isDone())
			})
		})
	}
}

// A site records other things among a run's requests, such as a command to a locked BMC.
func TestOnlyACancellationEndsTheWaitForTheBootScript(t *testing.T) {
	tests := map[string]crus.BootState{
		"bmc-lock-override": crus.BootRunning, journal.ActionCancel: crus.BootFailed,
	}
	for action, want := range tests {
		t.Run(action, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster, _ := newTestCluster(t, 1)
				nodes := cluster.Compute().Nodes()
				require.NoError(t, cluster.Slurm().Drain(t.Context(), nodes, "test"))
				cfg := newTestConfig(cluster)
				cfg.BSS = &flakyHistoryBSS{API: cfg.BSS, lastFetch: time.Now().Unix() - 3600}
				boot := direct.New(cfg)
				require.NoError(t, boot.Start(t.Context(), "r1", "cos", nodes))

				require.NoError(t, cfg.Journal.Signal(t.Context(), "r1-"+nodes[0], journal.Request{Action: action}))
				got, err := boot.Status(t.Context(), "r1", nodes)
				require.NoError(t, err)
				require.Equal(t, want, got[0].State, action)
			})
		})
	}
}

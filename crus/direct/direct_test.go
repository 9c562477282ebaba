package direct_test

import (
	"context"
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

func newTestConfig(w *fakes.Cluster) direct.Config {
	return direct.Config{
		BSS: w.BSS(), Power: w.Compute().Power(), WLM: w.Slurm(), Journal: w.Journal(),
		Images: map[string]direct.Image{"cos": cos, "half": {Kernel: "k"}},
		BMC:    func(_ context.Context, xname string) (power.BMC, error) { return w.Compute().BMC(xname), nil },
	}
}

// newTestCluster has nodes without BOS: all are to be upgraded.
func newTestCluster(t *testing.T, nodes int) (*fakes.Cluster, crus.Session) {
	w := fakes.NewCluster(t, fakes.Layout{Compute: nodes})
	c := w.Compute()
	c.CreateGroup("all", c.Nodes()...)
	c.CreateGroup("upgrading")
	c.CreateGroup("failed")
	return w, crus.Session{Groups: w.Groups(), WLM: w.Slurm(),
		Spec: crus.Spec{
			StartingLabel: "all", UpgradingLabel: "upgrading", FailedLabel: "failed", UpgradeStepSize: 3,
			UpgradeTemplateID: "cos", WorkloadManagerType: "slurm",
		}}
}

func TestConformance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, _ := newTestCluster(t, 4)
		require.NoError(t, w.Slurm().Drain(t.Context(), w.Compute().Nodes(), "test"))
		b := direct.New(newTestConfig(w))
		crustest.Boot(t, b, crustest.Site{
			Nodes: w.Compute().Nodes(), Template: "cos", PollInterval: time.Second, Timeout: time.Hour,
			BootID: func(node string) (string, error) { return strconv.Itoa(w.Compute().BootCount(node)), nil },
		})
		require.Zero(t, w.Compute().BootCount(w.Compute().Nodes()[2]), "it was not selected")
		require.ErrorIs(t, b.CheckCanBoot(t.Context(), "half", nil), lifecycle.Invalid)
	})
}

// Nodes that do not come back are the failed group; all others run the new image.
func TestSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, s := newTestCluster(t, 9)
		c := w.Compute()
		nodes := c.Nodes()
		c.KeepAllNodesBusy(10 * time.Minute)
		c.SetBootFault(nodes[1], memcompute.NeverBoots)
		c.SetBootFault(nodes[4], memcompute.NeverRegisters)
		c.SetBootFault(nodes[8], memcompute.IgnoresReboot)
		b := direct.New(newTestConfig(w))
		s.Boot = b
		s.MaxFailed = 4
		require.ErrorAs(t, crus.Run(t.Context(), withJournal(s, w.Journal())), new(*crus.NodesError))
		require.Equal(t, []string{nodes[1], nodes[4], nodes[8]}, c.GroupMembers("failed"))
		require.Empty(t, c.KilledJobs())
		require.LessOrEqual(t, c.PeakDrainedNodes(), 3)
		for _, i := range []int{0, 2, 3, 5, 6, 7} {
			require.Equal(t, cos.Kernel, c.LastBootedImage(nodes[i]))
			require.Equal(t, 1, c.BootCount(nodes[i]))
		}
	})
}

// A node whose boot parameters are those of a management node is not turned off.
func TestManagementNodeIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, _ := newTestCluster(t, 2)
		nodes := w.Compute().Nodes()
		require.NoError(t, w.Slurm().Drain(t.Context(), nodes, "test"))
		require.NoError(t, w.BSS().Put(t.Context(),
			bss.Entry{Hosts: nodes[:1], Kernel: "k", Initrd: "i", Params: "metal.no-wipe=1"}))
		b := direct.New(newTestConfig(w))
		require.NoError(t, b.Start(t.Context(), "r1", "cos", nodes))
		time.Sleep(time.Hour)
		got, err := b.Status(t.Context(), "r1", nodes)
		require.NoError(t, err)
		require.Equal(t, crus.BootDone, got[1].State)
		require.Contains(t, got[0].Message, "management node")
		require.Zero(t, w.Compute().BootCount(nodes[0]))
	})
}

// Wherever the process dies, another one takes the session to its end, and each node boots once.
func TestKilledAnywhere(t *testing.T) {
	scene := func(kill int64) int64 {
		var points atomic.Int64
		synctest.Test(t, func(t *testing.T) {
			w, s := newTestCluster(t, 2)
			s.ID = "0b8a6f2e-5a0d-4f0e-8a51-6a0a3e6f3b11"
			var commands atomic.Int64
			cfg := newTestConfig(w)
			cfg.Command = func(context.Context, string, string) error { commands.Add(1); return nil }
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			first := w.Journal().Process("first")
			isInCommand := false
			w.Journal().OnAppend(func(before bool, _ journal.Lease, r journal.Record) error {
				if points.Add(1) == kill {
					first.Kill()
					cancel()
				}
				return nil
			})
			cfg.Journal = first
			s.Boot = direct.New(cfg)
			_ = crus.Run(ctx, withJournal(s, first))
			open, err := w.Journal().Find(t.Context(), journal.Query{Open: true})
			require.NoError(t, err)
			for _, head := range open {
				run, err := journal.ReadStatus(t.Context(), w.Journal(), head.Run)
				require.NoError(t, err)
				isInCommand = isInCommand || slices.ContainsFunc(run.Steps, func(s journal.StepStatus) bool {
					return s.ID == "command" && s.Begun
				})
			}
			cfg.Journal = w.Journal().Process("second")
			s.Boot = direct.New(cfg)
			err = crus.Run(t.Context(), withJournal(s, cfg.Journal))
			require.LessOrEqual(t, commands.Load(), int64(2), "killed at %d", kill)
			if isInCommand { // nobody knows whether the image was selected
				require.ErrorAs(t, err, new(*crus.NodesError))
				return
			}
			require.NoError(t, err, "killed at %d", kill)
			for _, x := range w.Compute().Nodes() {
				require.Equal(t, 1, w.Compute().BootCount(x), "killed at %d", kill)
			}
		})
		return points.Load()
	}
	total := scene(0)
	require.Greater(t, total, int64(40))
	for kill := int64(1); kill <= total; kill++ {
		scene(kill)
	}
}

// The process dies after it began a reboot, and somebody returns the nodes to service. The
// continued reboot ends no job.
func TestReturnedToServiceMeanwhile(t *testing.T) {
	for _, jobs := range []time.Duration{10 * time.Minute, 5 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			w, s := newTestCluster(t, 4)
			s.ID, s.UpgradeStepSize = "0b8a6f2e-5a0d-4f0e-8a51-6a0a3e6f3b11", 2
			c := w.Compute()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			first := w.Journal().Process("first")
			cfg := newTestConfig(w)
			cfg.Journal = first
			b := direct.New(cfg)
			s.Boot = b
			w.Journal().OnAppend(func(before bool, _ journal.Lease, r journal.Record) error {
				if !before && r.Type == journal.RecordPlan && r.Plan.Kind == "crus.direct" {
					first.Kill()
					cancel()
				}
				return nil
			})
			require.Error(t, crus.Run(ctx, withJournal(s, first)))
			w.Journal().OnAppend(nil)
			time.Sleep(20 * time.Minute)
			require.NoError(t, w.Slurm().Resume(t.Context(), c.Nodes()))
			time.Sleep(time.Minute)
			for _, x := range c.Nodes() {
				c.RunJobs(x, jobs)
			}
			cfg.Journal = w.Journal().Process("second")
			b = direct.New(cfg)
			s.Boot = b
			err := crus.Run(t.Context(), withJournal(s, cfg.Journal))
			require.Empty(t, c.KilledJobs())
			require.NoError(t, err)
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

func testUpgradesAllNodes(t *testing.T, change func(*direct.Config)) {
	synctest.Test(t, func(t *testing.T) {
		w, s := newTestCluster(t, 4)
		cfg := newTestConfig(w)
		change(&cfg)
		if cfg.BSS == nil { // nothing selects an image, so this is a plain reboot
			s.Spec = crus.Spec{Partition: "batch", UpgradeStepSize: 3, WorkloadManagerType: "slurm"}
		}
		s.Boot = direct.New(cfg)
		require.NoError(t, crus.Run(t.Context(), withJournal(s, w.Journal())))
		for _, x := range w.Compute().Nodes() {
			require.Equal(t, 1, w.Compute().BootCount(x))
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
		w, s := newTestCluster(t, 4)
		cfg := newTestConfig(w)
		cfg.BSS = nil
		s.Boot = direct.New(cfg)
		s.Journal = w.Journal()
		require.ErrorAs(t, crus.Run(t.Context(), s), &crus.FieldErrors{}, "nothing could give the nodes the image")
		require.Zero(t, w.Compute().PeakDrainedNodes())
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
		w, s := newTestCluster(t, 9)
		cfg := newTestConfig(w)
		cfg.Command = func(ctx context.Context, node, _ string) error {
			return w.Slurm().Drain(ctx, []string{node}, "new kernel")
		}
		s.Boot = direct.New(cfg)
		require.ErrorAs(t, crus.Run(t.Context(), withJournal(s, w.Journal())), new(*crus.NodesError))
		for i, x := range w.Compute().Nodes() {
			state, _ := w.Compute().SlurmState(x)
			require.Equal(t, i >= s.UpgradeStepSize, state == "IDLE", x)
		}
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

// overridesOfReboot reboots one node, and returns the overrides that its BMC has got.
func overridesOfReboot(t *testing.T, change func(*direct.Config)) (set []power.Boot) {
	synctest.Test(t, func(t *testing.T) {
		w, _ := newTestCluster(t, 1)
		nodes, cfg := w.Compute().Nodes(), newTestConfig(w)
		bmcs := &recordedOverrides{Controller: cfg.Power}
		cfg.Power = bmcs
		change(&cfg)
		require.NoError(t, w.Slurm().Drain(t.Context(), nodes, "test"))
		require.NoError(t, direct.New(cfg).Start(t.Context(), "r1", "cos", nodes))
		time.Sleep(time.Hour)
		require.Equal(t, 1, w.Compute().BootCount(nodes[0]))
		set = bmcs.set
	})
	return set
}

// On a cluster whose nodes boot from their disks, a network boot may start the site's installer.
func TestPowerAloneKeepsTheBootOrder(t *testing.T) {
	require.Empty(t, overridesOfReboot(t, func(c *direct.Config) { c.BSS, c.Images = nil, nil }))
}

func TestBootDeviceAndFirmwareAreSettings(t *testing.T) {
	require.Equal(t, []power.Boot{{Device: power.PXE, EFI: true}}, overridesOfReboot(t, func(*direct.Config) {}))
	require.Empty(t, overridesOfReboot(t, func(c *direct.Config) { c.BootDevice = power.DeviceNone }))
	require.Equal(t, []power.Boot{{Device: power.Disk}}, overridesOfReboot(t, func(c *direct.Config) {
		c.BSS, c.Images, c.BootDevice, c.LegacyBoot = nil, nil, power.Disk, true
	}))
	for _, device := range []power.Device{power.Disk, "toaster"} {
		cfg := newTestConfig(fakes.NewCluster(t, fakes.Layout{Compute: 1}))
		cfg.BootDevice = device
		require.ErrorIs(t, direct.New(cfg).CheckCanBoot(t.Context(), "cos", nil), lifecycle.Invalid)
	}
}

func withJournal(s crus.Session, j journal.Journal) crus.Session {
	s.Journal = j
	return s
}

func TestScriptGetsTheNodeAndTheImage(t *testing.T) {
	b := direct.New(direct.Config{Script: `test "$NODE $IMAGE" = "n1 new"`, Shell: direct.Shell{Runner: slurm.Local{}}})
	nodes := []string{"n1", "n2"}
	require.NoError(t, b.Start(t.Context(), "r1", "new", nodes))
	states, err := b.Status(t.Context(), "r1", nodes)
	require.NoError(t, err)
	require.Equal(t, crus.BootDone, states[0].State)
	require.NotEqual(t, crus.BootDone, states[1].State)

	withoutShell := direct.New(direct.Config{Script: "true"})
	require.ErrorIs(t, withoutShell.CheckCanBoot(t.Context(), "", nodes), lifecycle.Invalid)
}

func TestScontrolRebootIsFoundInTheScript(t *testing.T) {
	for script, want := range map[string]bool{
		"scontrol reboot $NODE": true, "wwctl node set $NODE\nsudo /usr/bin/scontrol -Q reboot $NODE": true,
		"ssh $NODE reboot": false, "pm -c $NODE # not scontrol reboot": false,
	} {
		require.Equal(t, want, direct.New(direct.Config{Script: script}).Traits().UsesWLM, script)
	}
}

func TestImageThatNothingSelectsOrChecksIsRefused(t *testing.T) {
	for name, c := range map[string]struct {
		script, image string
		isChecked     bool
		want          lifecycle.Kind
	}{
		"only power":   {"", "new", false, lifecycle.Invalid},
		"plain script": {"ssh $NODE reboot", "new", false, lifecycle.Invalid},
		"checked":      {"ssh $NODE reboot", "new", true, ""},
		"selected":     {"provision $NODE $IMAGE", "new", false, ""},
		"plain reboot": {"ssh $NODE reboot", "", false, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			w, s := newTestCluster(t, 2)
			s.Journal = w.Journal()
			s.Boot = direct.New(direct.Config{
				Script: c.script, Shell: direct.Shell{Runner: slurm.Local{}},
				Power: w.Compute().Power(), BMC: newTestConfig(w).BMC, WLM: s.WLM,
			})
			if c.isChecked {
				s.Image = func(context.Context, string) (string, error) { return "old", nil }
			}
			_, err := job.New(s.Journal, crus.Kind(s)).Submit(t.Context(), crus.Spec{
				Partition: "batch", UpgradeStepSize: 1, UpgradeTemplateID: c.image, WorkloadManagerType: "slurm",
			})
			require.Equal(t, c.want, lifecycle.KindOf(err), "%s: %v", name, err)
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
				w, _ := newTestCluster(t, 1)
				nodes := w.Compute().Nodes()
				require.NoError(t, w.Slurm().Drain(t.Context(), nodes, "test"))
				cfg := newTestConfig(w)
				history := &flakyHistoryBSS{API: cfg.BSS, lastFetch: time.Now().Unix() - 3600, isDown: isDownAtStart}
				cfg.BSS = history
				b := direct.New(cfg)
				require.NoError(t, b.Start(t.Context(), "r1", "cos", nodes))
				isDone := func() bool {
					got, _ := b.Status(t.Context(), "r1", nodes)
					return len(got) == 1 && got[0].State == crus.BootDone
				}

				history.isDown = !isDownAtStart
				require.False(t, isDone())
				history.isDown, history.lastFetch = false, time.Now().Unix()
				require.True(t, isDone())
			})
		})
	}
}

// A site records other things among a run's requests, such as a command to a locked BMC.
func TestOnlyACancellationEndsTheWaitForTheBootScript(t *testing.T) {
	for action, want := range map[string]crus.BootState{
		"bmc-lock-override": crus.BootRunning, journal.ActionCancel: crus.BootFailed,
	} {
		synctest.Test(t, func(t *testing.T) {
			w, _ := newTestCluster(t, 1)
			nodes := w.Compute().Nodes()
			require.NoError(t, w.Slurm().Drain(t.Context(), nodes, "test"))
			cfg := newTestConfig(w)
			cfg.BSS = &flakyHistoryBSS{API: cfg.BSS, lastFetch: time.Now().Unix() - 3600}
			b := direct.New(cfg)
			require.NoError(t, b.Start(t.Context(), "r1", "cos", nodes))

			require.NoError(t, cfg.Journal.Signal(t.Context(), "r1-"+nodes[0], journal.Request{Action: action}))
			got, err := b.Status(t.Context(), "r1", nodes)
			require.NoError(t, err)
			require.Equal(t, want, got[0].State, action)
		})
	}
}

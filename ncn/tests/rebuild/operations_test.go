package rebuild_test

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// The operations one by one do what a rebuild does; each is recorded.
func TestOperations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		site := cluster.Site()
		host := site.Host("ncn-w001")
		m := cluster.Machine("ncn-w001")
		keys := rig.ReadFile(t, cluster, "/root/.ssh/authorized_keys")

		require.NoError(t, ncn.Backup(t.Context(), host))
		list, err := backup.List(t.Context(), site.Backups, "ncn-w001")
		require.NoError(t, err)
		require.Len(t, list, 1)

		require.NoError(t, ncn.Wipe(t.Context(), rig.DrainByHand(t, cluster, host), ncn.Worker))
		require.Empty(t, fakeaccess.MachineOf(m).ProbeSignature("/dev/sdc"))
		require.Equal(t, "gpt", fakeaccess.MachineOf(m).ProbeSignature("/dev/sda"),
			"the disks of the running system are left to the armed boot")
		require.True(t, rig.IsArmed(t, cluster, "ncn-w001"))
		require.Empty(t, cluster.Check(), "a wipe by itself is responsible for the armed node")

		require.NoError(t, ncn.SetBootParameters(t.Context(), host, rig.WithImage(rig.NextImage)))
		e := rig.GetBSSEntry(t, cluster, m.XName())
		require.Equal(t, "s3://"+rig.NextImage.String()+"/kernel", e.Kernel)
		require.Equal(t, "s3://"+rig.NextImage.String()+"/initrd", e.Initrd)
		require.Contains(t, e.Params, " metal.server=s3://"+rig.NextImage.String()+"/rootfs metal.no-wipe=0 ")

		require.NoError(t, ncn.Reboot(t.Context(), host))
		require.Equal(t, 2, m.Generation())
		require.NotEqual(t, keys, rig.ReadFile(t, cluster, "/root/.ssh/authorized_keys"))

		require.NoError(t, ncn.Disarm(t.Context(), host))
		require.False(t, rig.IsArmed(t, cluster, "ncn-w001"))

		require.NoError(t, ncn.Restore(t.Context(), host))
		require.Equal(t, keys, rig.ReadFile(t, cluster, "/root/.ssh/authorized_keys"))

		runs, err := cluster.Journal().Find(t.Context(), journal.Query{Target: host.Name})
		require.NoError(t, err)
		var kinds []string
		for _, s := range runs {
			require.Equal(t, lifecycle.StateDone, s.State)
			kinds = append(kinds, strings.TrimPrefix(s.Kind, "ncn."))
		}
		require.ElementsMatch(t, []string{"backup", "wipe", "boot-parameters", "reboot", "disarm", "restore"}, kinds)
	})
}

// A node that went off after its wipe cannot show it, but its permit does.
func TestRebootOfAWipedNodeThatIsOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		m, host := cluster.Machine("ncn-w001"), cluster.Site().Host("ncn-w001")
		require.NoError(t, ncn.Backup(t.Context(), host))
		require.NoError(t, ncn.Wipe(t.Context(), rig.DrainByHand(t, cluster, host), ncn.Worker))
		n, err := cluster.Node(t.Context(), "ncn-w001")
		require.NoError(t, err)
		require.NoError(t, power.TurnOff(fakes.AllowUnsafe(t.Context()), cluster.Power(), power.BMC{Host: n.BMC}))
		require.NoError(t, ncn.Reboot(t.Context(), host))
		require.Equal(t, 2, m.Generation())
	})
}

// A reboot of a node that is not armed keeps its disks, its files and its generation.
func TestRebootKeepsADisarmedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		m := cluster.Machine("ncn-w001")
		before := m.BootID()
		require.NoError(t, ncn.Reboot(t.Context(), cluster.Site().Host("ncn-w001")))
		require.NotEqual(t, before, m.BootID())
		require.Equal(t, 1, m.Generation())
	})
}

// A boot that would erase a node whose disks no wipe has chosen is refused: the parameter may only
// have been lost (I3, I7).
func TestRebootOfAnArmedNode(t *testing.T) {
	for name, spoil := range map[string]func(t *testing.T, cluster *fakes.Cluster){
		"armed": func(t *testing.T, cluster *fakes.Cluster) {
			require.NoError(t, bss.ArmDiskWipe(t.Context(), cluster.BSS(), cluster.Machine("ncn-w001").XName()))
		},
		"without the parameter": func(t *testing.T, cluster *fakes.Cluster) {
			e, err := cluster.BSS().Get(t.Context(), cluster.Machine("ncn-w001").XName())
			require.NoError(t, err)
			e.Params = strings.Replace(e.Params, " metal.no-wipe=1", "", 1)
			require.NoError(t, cluster.BSS().Put(t.Context(), e))
		},
	} {
		for _, off := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, off: %v", name, off), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					var violations []string
					if name == "without the parameter" {
						violations = []string{"I7 broken: the boot parameters of ncn-w001 were written without"}
					}
					cluster := rig.NewClusterWithViolations(t, fakes.Layout{Workers: 1},
						"the test itself removes the parameter", violations...)
					site := cluster.Site()
					spoil(t, cluster)
					n, err := cluster.Node(t.Context(), "ncn-w001")
					require.NoError(t, err)
					if off {
						bmc := power.BMC{Host: n.BMC}
						require.NoError(t, power.TurnOff(fakes.AllowUnsafe(t.Context()), cluster.Power(), bmc))
					}
					before := len(cluster.Calls())
					err = ncn.Reboot(t.Context(), site.Host("ncn-w001"))
					require.ErrorIs(t, err, lifecycle.Precondition)
					require.ErrorContains(t, err, "disarm it")
					require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
					require.Len(t, cluster.Calls(), before)
					require.NoError(t, ncn.Disarm(t.Context(), site.Host("ncn-w001")))
					require.NoError(t, ncn.Reboot(t.Context(), site.Host("ncn-w001")))
					require.Equal(t, 1, cluster.Machine("ncn-w001").Generation())
				})
			})
		}
	}
}

// I7: a node that somebody arms after the reboot was planned is not turned off, or not turned on
// again, and keeps its disks.
func TestRebootOfANodeArmedAfterThePlan(t *testing.T) {
	for _, off := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
			site, m := cluster.Site(), cluster.Machine("ncn-w001")
			p, err := rig.PlanHost(t.Context(), site.Host("ncn-w001"), ncn.OpReboot)
			require.NoError(t, err)
			cluster.AllowArmed("ncn-w001")
			cluster.OnCall(nil, func(c fakes.Call) error {
				if c.Op == fakes.PowerSetBoot && !off || c.Op == fakes.PowerSet && off {
					return bss.ArmDiskWipe(t.Context(), cluster.BSS(), m.XName())
				}
				return nil
			})
			require.ErrorContains(t, rig.RunPlan(t.Context(), site, p), "is armed")
			require.Equal(t, off, !m.IsUp())
			require.Equal(t, 1, m.Generation())
		})
	}
}

// A BMC that turns another machine off is detected because the node still responds, and the other
// machine is turned on again.
func TestBMCOfAnotherMachine(t *testing.T) {
	for name, run := range map[string]func(context.Context, *fakes.Cluster, *ncn.Site) error{
		"reboot": func(ctx context.Context, _ *fakes.Cluster, s *ncn.Site) error {
			return ncn.Reboot(ctx, s.Host("ncn-w001"))
		},
		"rebuild": func(ctx context.Context, cluster *fakes.Cluster, s *ncn.Site) error {
			return rig.PlanAndRunRebuild(ctx, cluster, s, nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				violations := []string{
					"I2 broken: a step of the run for ncn-w001 acts on ncn-w002: power.",
					"I15 broken: ncn-w002",
				}
				if name == "rebuild" { // the wipe comes before the power-off that reveals the mistake
					violations = append(violations, "I16 broken: ncn-w001 is erased, and its BMC has never accepted")
				}
				cluster := rig.NewClusterWithViolations(t, fakes.Layout{Workers: 3},
					"the BMC controls the wrong machine", violations...)
				site := cluster.Site()
				n, err := cluster.Node(t.Context(), "ncn-w002")
				require.NoError(t, err)
				site.Power = rig.SwappedBMCs{Controller: site.Power, Other: power.BMC{Host: n.BMC}}
				boot := cluster.Machine("ncn-w001").BootID()
				err = run(t.Context(), cluster, site)
				require.ErrorIs(t, err, lifecycle.Incomplete)
				require.ErrorContains(t, err, "belongs to another machine")
				require.Equal(t, boot, cluster.Machine("ncn-w001").BootID())
				state, err := cluster.Power().State(t.Context(), power.BMC{Host: n.BMC})
				require.NoError(t, err)
				require.Equal(t, power.On, state)
			})
		})
	}
}

// A node that booted something else than the plan has is an error that names both.
func TestWrongImageIsNoticed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		cluster.AddBootImage("ncn-images/k8s/0.9.9", "")
		cluster.OnCall(nil, func(c fakes.Call) error {
			if c.Op == fakes.PowerSet && c.Detail == "off" { // somebody else changes the image while the node is off
				return bss.Update(context.Background(), cluster.BSS(), cluster.Machine("ncn-w001").XName(),
					func(e *bss.Entry) error {
						return bss.SetImage(e, lifecycle.Worker, bss.Image{Path: "ncn-images/k8s", Version: "0.9.9"})
					})
			}
			return nil
		})
		err := rig.PlanAndRunRebuild(t.Context(), cluster, cluster.Site(), nil)
		require.ErrorIs(t, err, lifecycle.Incomplete)
		require.ErrorContains(t, err, "ncn-images/k8s/0.9.9")
		require.ErrorContains(t, err, rig.NextImage.String())
		require.False(t, rig.IsArmed(t, cluster, "ncn-w001"))
	})
}

// A node that was disarmed by somebody while it was off boots what it had; the run notices.
func TestNodeThatWasNotInstalledIsNoticed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		cluster.OnCall(nil, func(c fakes.Call) error {
			if c.Op == fakes.PowerSet && c.Detail == "off" {
				return bss.DisarmDiskWipe(context.Background(), cluster.BSS(), cluster.Machine("ncn-w001").XName())
			}
			return nil
		})
		err := rig.PlanAndRunRebuild(t.Context(), cluster, cluster.Site(), nil)
		require.ErrorIs(t, err, lifecycle.Incomplete)
		require.ErrorContains(t, err, "booted its old system")
	})
}

func TestGlobalData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		require.NoError(t, cluster.BSS().Put(t.Context(), bss.Entry{
			Hosts: []string{bss.Global}, CloudInit: bss.CloudInit{MetaData: map[string]any{"keep": "me"}},
		}))
		err := ncn.SetBootParameters(t.Context(), cluster.Site().Host("ncn-w001"),
			ncn.Spec{GlobalData: map[string]any{"kubernetes-weave-mtu": "1376", "spire.domain": "shasta"}})
		require.NoError(t, err)
		want := map[string]any{
			"keep": "me", "kubernetes-weave-mtu": "1376", "spire": map[string]any{"domain": "shasta"},
		}
		if diff := cmp.Diff(want, rig.GetBSSEntry(t, cluster, bss.Global).CloudInit.MetaData); diff != "" {
			t.Errorf("Global's meta-data (-want +got):\n%s", diff)
		}
	})
}

// A dry run of a rebuild tells every step, and changes nothing anywhere.
func TestDryRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		cluster.RestrictWritesTo()
		p, err := rig.PlanHost(t.Context(), cluster.Site().Host("ncn-w001"), ncn.OpRebuild, ncn.Worker,
			rig.WithImage(rig.NextImage))
		require.NoError(t, err)
		previews, err := engine.DryRun(t.Context(), p)
		require.NoError(t, err)
		got := map[string]lifecycle.Outcome{}
		for _, f := range previews {
			got[f.Step] = f.Verdict
			require.NotEqual(t, lifecycle.OutcomeRefused, f.Verdict, "%s: %s", f.Step, f.Detail)
		}
		require.Equal(t, lifecycle.OutcomeWouldRun, got["backup"])
		require.Equal(t, lifecycle.OutcomeCheckedLater, got["wipe"], "its backup is not there yet")
		require.Equal(
			t,
			lifecycle.OutcomeCheckedLater,
			got["power-on"],
			"the node is on, but an earlier step turns it off",
		)
		require.Equal(t, lifecycle.OutcomeCheckedLater, got["restore"])
		require.Equal(t, lifecycle.OutcomeWouldRun, got["disarm"], "the node is armed before")
		require.Empty(t, cluster.Calls())
		runs, err := cluster.Journal().Find(t.Context(), journal.Query{})
		require.NoError(t, err)
		require.Empty(t, runs)
	})
}

// A user's own step may look at the node before its intent is in the journal.
func TestCustomStepReadsNodeBeforeIntent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1}) // fails the test when I14 is broken
		cluster.HandleCommand("firmware",
			func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error { return nil })
		site := cluster.Site()
		host := site.Host("ncn-w001")
		look := lifecycle.Command{Name: "firmware", Script: "nic-firmware --show", ReadOnly: true}
		flash := ncn.Steps(func(ncn.Task) []lifecycle.Step {
			return []lifecycle.Step{{
				ID: "flash", Summary: "flash the NIC", Effect: lifecycle.OneShot,
				Done: func(ctx context.Context) (bool, error) { _, err := host.Exec(ctx, look); return false, err },
				Do:   func(context.Context) error { return nil },
			}}
		})
		site.Actions = []ncn.Action{rig.AlwaysAction("nic", ncn.Booted, flash)}
		require.NoError(t, ncn.Rebuild(t.Context(), host, ncn.Worker))
	})
}

// The backup's secrets and the like never get into the journal (I13): what is there is checked for
// every registered value.
func TestNoSecretInTheJournal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		cluster.RegisterSecret("private key of ncn-w001")
		require.NoError(t, rig.PlanAndRunRebuild(t.Context(), cluster, cluster.Site(), nil))
	})
}

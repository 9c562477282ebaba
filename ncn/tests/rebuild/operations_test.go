package rebuild_test

import (
	"context"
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
)

// The separate operations have the same result as a rebuild, and each is recorded in the journal.
func TestOperations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		site := cluster.Site()
		host := site.Host("ncn-w001")
		machine := cluster.Machine("ncn-w001")
		keys := rig.ReadFile(t, cluster, "ncn-w001", "/root/.ssh/authorized_keys")

		require.NoError(t, ncn.Backup(t.Context(), host))
		list, err := backup.List(t.Context(), site.Backups, "ncn-w001")
		require.NoError(t, err)
		require.Len(t, list, 1)

		require.NoError(t, ncn.Wipe(t.Context(), rig.DrainByHand(t, cluster, host), ncn.Worker))
		require.Empty(t, fakeaccess.MachineOf(machine).ProbeSignature("/dev/sdc"))
		require.Equal(t, "gpt", fakeaccess.MachineOf(machine).ProbeSignature("/dev/sda"),
			"the disks of the running system are left to the armed boot")
		require.True(t, rig.IsArmed(t, cluster, "ncn-w001"))
		require.Empty(t, cluster.Check(), "a wipe by itself is responsible for the armed node")

		require.NoError(t, ncn.SetBootParameters(t.Context(), host, rig.WithImage(rig.NextImage)))
		e := rig.GetBSSEntry(t, cluster, machine.XName())
		require.Equal(t, "s3://"+rig.NextImage.String()+"/kernel", e.Kernel)
		require.Equal(t, "s3://"+rig.NextImage.String()+"/initrd", e.Initrd)
		require.Contains(t, e.Params, " metal.server=s3://"+rig.NextImage.String()+"/rootfs metal.no-wipe=0 ")

		require.NoError(t, ncn.Reboot(t.Context(), host))
		require.Equal(t, rig.ReinstalledOnce, machine.Generation())
		require.NotEqual(t, keys, rig.ReadFile(t, cluster, "ncn-w001", "/root/.ssh/authorized_keys"))

		require.NoError(t, ncn.Disarm(t.Context(), host))
		require.False(t, rig.IsArmed(t, cluster, "ncn-w001"))

		require.NoError(t, ncn.Restore(t.Context(), host))
		require.Equal(t, keys, rig.ReadFile(t, cluster, "ncn-w001", "/root/.ssh/authorized_keys"))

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

// A node that lost power after its wipe cannot report the wipe, but its permit records it.
func TestRebootOfAWipedNodeThatIsOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		machine := cluster.Machine("ncn-w001")
		host := cluster.Site().Host("ncn-w001")
		require.NoError(t, ncn.Backup(t.Context(), host))
		require.NoError(t, ncn.Wipe(t.Context(), rig.DrainByHand(t, cluster, host), ncn.Worker))
		rig.TurnOff(t, cluster, "ncn-w001")

		err := ncn.Reboot(t.Context(), host)

		require.NoError(t, err)
		require.Equal(t, rig.ReinstalledOnce, machine.Generation())
	})
}

// A reboot of a node that is not armed keeps its disks, its files and its generation.
func TestRebootKeepsADisarmedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		machine := cluster.Machine("ncn-w001")
		before := machine.BootID()

		err := ncn.Reboot(t.Context(), cluster.Site().Host("ncn-w001"))

		require.NoError(t, err)
		require.NotEqual(t, before, machine.BootID())
		require.Equal(t, rig.NeverReinstalled, machine.Generation())
	})
}

// A reboot is refused if it would erase a node that was not wiped: the node may be armed only
// because metal.no-wipe was lost (I3, I7).
func TestRebootOfAnArmedNode(t *testing.T) {
	tests := map[string]struct {
		arm        func(t *testing.T, cluster *fakes.Cluster)
		violations []string
	}{
		"armed": {
			arm: func(t *testing.T, cluster *fakes.Cluster) {
				require.NoError(t, bss.ArmDiskWipe(t.Context(), cluster.BSS(), cluster.Machine("ncn-w001").XName()))
			},
		},
		"without the parameter": {
			arm: func(t *testing.T, cluster *fakes.Cluster) {
				entry := rig.GetBSSEntry(t, cluster, cluster.Machine("ncn-w001").XName())
				entry.Params = strings.Replace(entry.Params, " metal.no-wipe=1", "", 1)
				require.NoError(t, cluster.BSS().Put(t.Context(), entry))
			},
			violations: []string{"I7 broken: the boot parameters of ncn-w001 were written without"},
		},
	}

	for name, tt := range tests {
		for state, off := range map[string]bool{"on": false, "off": true} {
			t.Run(name+", node is "+state, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					cluster := rig.NewClusterWithViolations(t, fakes.Layout{Workers: 1},
						"the test itself removes the parameter", tt.violations...)
					site := cluster.Site()
					tt.arm(t, cluster)
					if off {
						rig.TurnOff(t, cluster, "ncn-w001")
					}
					before := len(cluster.Calls())

					err := ncn.Reboot(t.Context(), site.Host("ncn-w001"))

					require.ErrorIs(t, err, lifecycle.Precondition)
					require.ErrorContains(t, err, "disarm it")
					require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
					require.Len(t, cluster.Calls(), before)

					require.NoError(t, ncn.Disarm(t.Context(), site.Host("ncn-w001")))
					require.NoError(t, ncn.Reboot(t.Context(), site.Host("ncn-w001")))
					require.Equal(t, rig.NeverReinstalled, cluster.Machine("ncn-w001").Generation())
				})
			})
		}
	}
}

// I7: if a node is armed after its reboot was planned, the reboot stops before the next power
// change, and the node keeps its disks.
func TestRebootOfANodeArmedAfterThePlan(t *testing.T) {
	tests := map[string]struct {
		armedAfter fakes.Op
		wantUp     bool
	}{
		"while it is on":  {armedAfter: fakes.PowerSetBoot, wantUp: true},
		"while it is off": {armedAfter: fakes.PowerSet, wantUp: false},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
				site := cluster.Site()
				machine := cluster.Machine("ncn-w001")
				plan, err := rig.PlanHost(t.Context(), site.Host("ncn-w001"), ncn.OpReboot)
				require.NoError(t, err)
				cluster.AllowArmed("ncn-w001")
				cluster.OnCall(nil, func(c fakes.Call) error {
					if c.Op == tt.armedAfter {
						return bss.ArmDiskWipe(t.Context(), cluster.BSS(), machine.XName())
					}
					return nil
				})

				err = rig.RunPlan(t.Context(), site, plan)

				require.ErrorContains(t, err, "is armed")
				require.Equal(t, tt.wantUp, machine.IsUp())
				require.Equal(t, rig.NeverReinstalled, machine.Generation())
			})
		})
	}
}

// A BMC that is not known to be the node's gets no command that stops a machine.
func TestBMCOfAnotherMachine(t *testing.T) {
	const bootOverride = "I2 broken: a step of the run for ncn-w001 acts on ncn-w002: power."
	tests := map[string]struct {
		run        func(context.Context, *fakes.Cluster, ncn.Host) error
		want       lifecycle.Kind
		violations []string
	}{
		"reboot": {
			run: func(ctx context.Context, _ *fakes.Cluster, host ncn.Host) error {
				return ncn.Reboot(ctx, host)
			},
			want: lifecycle.Incomplete, violations: []string{bootOverride},
		},
		"rebuild": {
			run: func(ctx context.Context, cluster *fakes.Cluster, host ncn.Host) error {
				return rig.PlanAndRunRebuild(ctx, cluster, host, nil)
			},
			want: lifecycle.Precondition,
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := rig.NewClusterWithViolations(t, fakes.Layout{Workers: 3},
					"the BMC controls the wrong machine", tt.violations...)
				site := cluster.Site()
				site.Power = rig.SwappedBMCs{Controller: site.Power, Other: rig.BMCOfNode(cluster, "ncn-w002")}
				boot := cluster.Machine("ncn-w002").BootID()

				err := tt.run(t.Context(), cluster, site.Host("ncn-w001"))

				require.ErrorIs(t, err, tt.want)
				require.True(t, cluster.Machine("ncn-w002").IsUp())
				require.Equal(t, boot, cluster.Machine("ncn-w002").BootID())
			})
		})
	}
}

// If a node boots a different image than planned, the error names both images.
func TestWrongImageIsNoticed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		cluster.AddBootImage("ncn-images/k8s/0.9.9", "")
		cluster.OnCall(nil, func(c fakes.Call) error {
			if c.Op == fakes.PowerSet && c.Detail == "off" { // an administrator changes the image
				return bss.Update(context.Background(), cluster.BSS(), cluster.Machine("ncn-w001").XName(),
					func(e *bss.Entry) error {
						return bss.SetImage(e, lifecycle.Worker, bss.Image{Path: "ncn-images/k8s", Version: "0.9.9"})
					})
			}
			return nil
		})

		err := rig.PlanAndRunRebuild(t.Context(), cluster, cluster.Site().Host("ncn-w001"), nil)

		require.ErrorIs(t, err, lifecycle.Incomplete)
		require.ErrorContains(t, err, "ncn-images/k8s/0.9.9")
		require.ErrorContains(t, err, rig.NextImage.String())
		require.False(t, rig.IsArmed(t, cluster, "ncn-w001"))
	})
}

// A node that is disarmed while it is off boots its old OS, and the run notices.
func TestNodeThatWasNotInstalledIsNoticed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		cluster.OnCall(nil, func(c fakes.Call) error {
			if c.Op == fakes.PowerSet && c.Detail == "off" {
				return bss.DisarmDiskWipe(context.Background(), cluster.BSS(), cluster.Machine("ncn-w001").XName())
			}
			return nil
		})

		err := rig.PlanAndRunRebuild(t.Context(), cluster, cluster.Site().Host("ncn-w001"), nil)

		require.ErrorIs(t, err, lifecycle.Incomplete)
		require.ErrorContains(t, err, "booted its old system")
	})
}

// GlobalData is merged into the global BSS metadata. A dot in a key creates a nested map.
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

// A dry run of a rebuild reports every step, and changes nothing.
func TestDryRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		cluster.RestrictWritesTo() // no node
		plan, err := rig.PlanHost(t.Context(), cluster.Site().Host("ncn-w001"), ncn.OpRebuild, ncn.Worker,
			rig.WithImage(rig.NextImage))
		require.NoError(t, err)

		previews, err := engine.DryRun(t.Context(), plan)

		require.NoError(t, err)
		got := map[string]lifecycle.Outcome{}
		for _, preview := range previews {
			got[preview.Step] = preview.Verdict
			require.NotEqual(t, lifecycle.OutcomeRefused, preview.Verdict, "%s: %s", preview.Step, preview.Detail)
		}

		require.Equal(t, lifecycle.OutcomeWouldRun, got["backup"])
		require.Equal(t, lifecycle.OutcomeCheckedLater, got["wipe"], "its backup is not there yet")
		require.Equal(t, lifecycle.OutcomeCheckedLater, got["power-on"], "an earlier step turns the node off")
		require.Equal(t, lifecycle.OutcomeCheckedLater, got["restore"])
		require.Equal(t, lifecycle.OutcomeWouldRun, got["disarm"], "the node is armed before")

		require.Empty(t, cluster.Calls())
		runs, err := cluster.Journal().Find(t.Context(), journal.Query{})
		require.NoError(t, err)
		require.Empty(t, runs)
	})
}

// A custom step may read from the node before its intent is in the journal.
func TestCustomStepReadsNodeBeforeIntent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1}) // fails the test when I14 is broken
		cluster.HandleCommand("firmware",
			func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error { return nil })
		site := cluster.Site()
		host := site.Host("ncn-w001")
		readFirmware := lifecycle.Command{Name: "firmware", Script: "nic-firmware --show", ReadOnly: true}
		flash := ncn.Steps(func(ncn.Task) []lifecycle.Step {
			return []lifecycle.Step{{
				ID: "flash", Summary: "flash the NIC", Effect: lifecycle.OneShot,
				Done: func(ctx context.Context) (bool, error) {
					_, err := host.Exec(ctx, readFirmware)
					return false, err
				},
				Do: func(context.Context) error { return nil },
			}}
		})
		site.Actions = []ncn.Action{rig.AlwaysAction("nic", ncn.Booted, flash)}

		err := ncn.Rebuild(t.Context(), host, ncn.Worker)

		require.NoError(t, err)
	})
}

// I13: the contents of backed-up files never reach the journal. When the test ends, the cluster
// searches the journal for every registered secret.
func TestNoSecretInTheJournal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 1})
		cluster.RegisterSecret("private key of ncn-w001")

		err := rig.PlanAndRunRebuild(t.Context(), cluster, cluster.Site().Host("ncn-w001"), nil)

		require.NoError(t, err)
	})
}

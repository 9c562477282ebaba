package checks_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

// reinstalledCFS changes what CFS reports of a machine that was reinstalled.
type reinstalledCFS struct {
	csm.Configuration
	machine *fakes.Machine
	change  func(*csm.Component)
}

func (rc reinstalledCFS) Component(ctx context.Context, xname string) (csm.Component, error) {
	c, err := rc.Configuration.Component(ctx, xname)
	if err == nil && xname == rc.machine.XName() && rc.machine.Generation() > rig.NeverReinstalled {
		rc.change(&c)
	}
	return c, err
}

func TestSlowConfiguration(t *testing.T) {
	tests := map[string]struct {
		timeout time.Duration
		want    lifecycle.Kind
	}{
		"the default timeout is enough": {},
		"a short timeout expires":       {timeout: 10 * time.Minute, want: lifecycle.Incomplete},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
			until := time.Now().Add(time.Hour)
			f.Site.Timeouts.Configuration = tt.timeout
			useCFS(f.Cluster, f.Site, reinstalledCFS{f.CFS(), f.Machine("ncn-w002"), func(c *csm.Component) {
				if time.Now().Before(until) {
					c.Status = csm.Configuring
				}
			}})

			err := ncn.Rebuild(t.Context(), f.Site.Host("ncn-w002"), ncn.Worker)

			require.Equal(t, tt.want, lifecycle.KindOf(err))
			if tt.want != "" {
				require.ErrorIs(t, err, lifecycle.Timeout)
			}
		})
	}
}

func failConfiguration(cluster *fakes.Cluster, s *ncn.Site, node string) {
	useCFS(cluster, s, reinstalledCFS{cluster.CFS(), cluster.Machine(node), func(c *csm.Component) {
		*c = csm.Component{Enabled: true, Desired: "management", Status: csm.FailedConfig, Errors: 3}
	}})
}

func TestFailedConfigurationOfAStorageNodeIsReported(t *testing.T) {
	for _, node := range []string{"ncn-s002", "ncn-m002"} {
		rig.Subtest(t, node, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
			failConfiguration(f.Cluster, f.Site, node)

			require.ErrorIs(t, ncn.Rebuild(t.Context(), f.Site.Host(node), rig.RoleByName(node)), lifecycle.Incomplete)

			require.Equal(t, rig.ReinstalledOnce, f.Machine(node).Generation())
		})
	}
}

func TestSiteLimitsTheWaitForABoot(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
		f.Site.Timeouts.Boot = time.Minute // the firmware takes 90 s
		longerTimeout := ncn.Spec{BootTimeout: lifecycle.Duration(time.Hour)}

		require.NoError(t, ncn.Reboot(t.Context(), f.Site.Host("ncn-w001"), longerTimeout))
		require.ErrorIs(t, ncn.Reboot(t.Context(), f.Site.Host("ncn-w001")), lifecycle.Timeout)
	})
}

func TestWaiverLetsARunPassAFailedCheck(t *testing.T) {
	tests := map[string]struct {
		node   string
		op     ncn.Op
		breaks func(cluster *fakes.Cluster, s *ncn.Site)
	}{
		"ceph-health": {
			node:   "ncn-s002",
			op:     ncn.OpRebuild,
			breaks: func(cluster *fakes.Cluster, _ *ncn.Site) { fakeaccess.ClusterOf(cluster).ReportCephCrash() },
		},
		"configured": {
			node:   "ncn-w002",
			op:     ncn.OpRebuild,
			breaks: func(cluster *fakes.Cluster, s *ncn.Site) { failConfiguration(cluster, s, "ncn-w002") },
		},
		"test:clock-skew": {
			node:   "ncn-w002",
			op:     ncn.OpReboot,
			breaks: func(cluster *fakes.Cluster, _ *ncn.Site) { cluster.FailGossTest("ncn-w002", "clock-skew") },
		},
		"nexus-images": {
			node: "ncn-w002",
			op:   ncn.OpRebuild,
			breaks: func(cluster *fakes.Cluster, _ *ncn.Site) {
				fakeaccess.ClusterOf(cluster).FailImagePull("registry.local/csm-docker/busybox:1.34")
			},
		},
		"postgres": {
			node: "ncn-w002",
			op:   ncn.OpRebuild,
			breaks: func(cluster *fakes.Cluster, _ *ncn.Site) {
				require.NoError(t, cluster.Kubernetes().SetObject(
					kube.Object{JSON: json.RawMessage(`{"apiVersion": "acid.zalan.do/v1",
				"kind": "postgresql", "metadata": {"namespace": "services", "name": "lost"}, "spec": {"numberOfInstances": 3}}`)}))
			},
		},
		"health": {
			node: "ncn-w002",
			op:   ncn.OpReboot,
			breaks: func(cluster *fakes.Cluster, s *ncn.Site) {
				s.Checks = []ncn.Check{{Name: "health", Script: "false"}}
				fail := func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
					return errors.New("unhealthy")
				}
				cluster.HandleCommand("check.health", fail)
			},
		},
	}

	timeouts := ncn.Timeouts{Services: 3 * time.Minute, Validation: time.Minute, Boot: 6 * time.Minute}

	for check, tt := range tests {
		rig.Subtest(t, check+", not waived", rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
			f.Site.Timeouts = timeouts
			tt.breaks(f.Cluster, f.Site)
			plan, err := rig.PlanHost(t.Context(), f.Site.Host(tt.node), tt.op, rig.RoleByName(tt.node))
			require.NoError(t, err)

			require.Error(t, rig.RunPlan(t.Context(), f.Site, plan))
		})

		rig.Subtest(t, check+", waived", rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
			f.Site.Timeouts = timeouts
			tt.breaks(f.Cluster, f.Site)
			waiver := ncn.Waive(check, "known, ticket 7")
			plan, err := rig.PlanHost(t.Context(), f.Site.Host(tt.node), tt.op, rig.RoleByName(tt.node), waiver)
			require.NoError(t, err)

			require.NoError(t, rig.RunPlan(t.Context(), f.Site, plan))

			records, err := f.Site.Journal.Records(t.Context(), plan.ID)
			require.NoError(t, err)
			require.Contains(t, string(records[0].Plan.Args), "known, ticket 7")
		})
	}
}

func TestSafetyChecksCannotBeWaived(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
		h := f.Site.Host("ncn-s002")
		checks := []string{
			"identify", "wipe", "wait-capacity", "safe-to-stop", "etcd-pods", "backup", "test:", "",
		}

		for _, check := range checks {
			require.ErrorIs(t, ncn.Rebuild(t.Context(), h, ncn.Storage, ncn.Waive(check, "haste")),
				lifecycle.Invalid, check)
		}
		require.ErrorIs(t, ncn.Rebuild(t.Context(), h, ncn.Storage, ncn.Waive("ceph-health", " ")), lifecycle.Invalid)

		// A waiver for Ceph's health does not allow a second storage node to go down.
		rig.TurnOff(t, f.Cluster, "ncn-s003")
		err := ncn.Rebuild(t.Context(), h, ncn.Storage, ncn.Waive("ceph-health", "haste"))
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.True(t, fakeaccess.MachineOf(f.Machine("ncn-s002")).RunsCeph())
	})
}

func TestRebuildSurvivesAnOutageAfterTheWipe(t *testing.T) {
	for _, service := range []string{"bss.", "kube.", "etcd.", "store.", "cfs."} {
		rig.Subtest(t, service, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
			f.Site.Timeouts.Configuration = 10 * time.Minute
			f.Site.PollInterval = 20 * time.Second
			rig.StartOutageAfterWipe(f.Cluster, service, 2*time.Hour)

			require.NoError(t, ncn.Rebuild(t.Context(), f.Site.Host("ncn-m002"), ncn.Master))

			require.Equal(t, rig.ReinstalledOnce, f.Machine("ncn-m002").Generation())
		})
	}
}

func TestLongOutageLeavesTheRunOpen(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
		f.Site.Timeouts.Outage = time.Hour
		rig.StartOutageAfterWipe(f.Cluster, "bss.", 3*time.Hour)
		p, err := rig.PlanHost(t.Context(), f.Site.Host("ncn-w002"), ncn.OpRebuild, ncn.Worker)
		require.NoError(t, err)

		err = rig.RunPlan(t.Context(), f.Site, p)
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
		require.ErrorContains(t, err, "the installer")

		time.Sleep(2 * time.Hour) // until the outage is over
		require.NoError(t, rig.ResumeRun(t.Context(), f.Site, p.ID))
	})
}

func TestSiteCommandsSurroundTheDisruption(t *testing.T) {
	rig.Run(t, rig.CSM(fakes.CSM16), func(t *testing.T, f *rig.Fixture) {
		var seen []string // where the script ran, for which node, and that node's generation
		for _, name := range []string{"action.first", "action.last"} {
			f.HandleCommand(name, func(on *fakes.Machine, args []string, _ io.Reader, _, _ io.Writer) error {
				seen = append(seen, fmt.Sprint(on.Name(), " ", args[0], " ", f.Machine(args[0]).Generation()))
				return nil
			})
		}
		f.Site.Actions = []ncn.Action{
			rig.AlwaysAction("first", ncn.BeforeDisruption, ncn.Script{Run: "true"}),
			rig.AlwaysAction("last", ncn.Booted, ncn.Script{Run: "true", On: "ncn-m001"}),
		}
		f.Site.Actions[1].Roles = []lifecycle.Role{lifecycle.Worker}

		require.NoError(t, ncn.Rebuild(t.Context(), f.Site.Host("ncn-w002"), ncn.Worker))
		require.NoError(t, ncn.Reboot(t.Context(), f.Site.Host("ncn-s002")))
		require.Equal(t, []string{"ncn-w002 ncn-w002 1", "ncn-m001 ncn-w002 2", "ncn-s002 ncn-s002 1"}, seen)

		// A script that fails, or whose node is unknown, prevents the reboot.
		boot := f.Machine("ncn-w001").BootID()
		f.Site.Actions[0].Name = "not-installed"
		require.ErrorAs(t, ncn.Reboot(t.Context(), f.Site.Host("ncn-w001")), new(*lifecycle.ExitError))
		f.Site.Actions[0].Do = ncn.Script{Run: "true", On: "ncn-m009"}
		require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(ncn.Reboot(t.Context(), f.Site.Host("ncn-w001"))))
		require.Equal(t, boot, f.Machine("ncn-w001").BootID())
	})
}

func useCFS(cluster *fakes.Cluster, s *ncn.Site, cfs csm.Configuration) {
	rig.ChangeCSM(cluster, s, func(c *csm.Services) { c.CFS = cfs })
}

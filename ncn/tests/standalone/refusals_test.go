package standalone_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func disruptiveOps() []ncn.Op {
	return []ncn.Op{ncn.OpReboot, ncn.OpMaintain, ncn.OpPowerOff, ncn.OpPowerCycle}
}

func blockSSH(f *rig.Fixture) {
	f.OnCall(func(call fakes.Call) error {
		if call.Op == fakes.Exec {
			return lifecycle.Unavailable
		}
		return nil
	}, nil)
}

func TestKubernetesNodeIsNeverDisruptedUndrained(t *testing.T) {
	type settings struct {
		role                 lifecycle.Role
		hasKube, hasLockFile bool
	}
	var mistakes []settings
	for _, role := range []lifecycle.Role{"", ncn.Worker, ncn.Standalone} {
		mistakes = append(mistakes, settings{role: role}, settings{role: role, hasLockFile: true},
			settings{role: role, hasKube: true, hasLockFile: true})
	}
	mistakes = append(mistakes, settings{hasKube: true}, settings{role: ncn.Standalone, hasKube: true})

	for _, mistake := range mistakes {
		rig.Subtest(t, fmt.Sprintf("%+v", mistake), rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			f.Site.Inventory = lifecycle.StaticInventory{{Name: "worker1", Role: mistake.role, BMC: "worker1-bmc"}}

			if mistake.hasLockFile {
				f.Site.LockFile = filepath.Join(t.TempDir(), "locks")
			}
			if !mistake.hasKube {
				f.Site.Kube = nil
			}
			lb := addBalancer(f.Site)
			requireRefusals := func() {
				for _, op := range disruptiveOps() {
					err := f.Run(op, "worker1")
					require.Error(t, err, op)
					require.NotErrorIs(t, err, lifecycle.Internal, op)
				}
			}

			requireRefusals()
			blockSSH(f)
			requireRefusals()

			require.Zero(t, lb.leaves)
			for _, call := range f.Calls() {
				require.Equal(t, "configmaps", call.Name, "only the lock table is written")
			}
		})
	}
}

func TestHostThatJoinsAClusterAfterPlanningIsNotRebooted(t *testing.T) {
	tests := map[string]func(*rig.Fixture){
		"Kubernetes": func(f *rig.Fixture) { rig.PutFile(f.T, f.Cluster, "host1", "/etc/kubernetes/kubelet.conf", "") },
		"Slurm":      func(f *rig.Fixture) { f.Machine("host1").AddService("slurmd", "/var/spool/slurmd") },
	}

	for name, join := range tests {
		rig.Subtest(t, name, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
			lb := addBalancer(f.Site)
			f.After("action-leave", func() { join(f) })

			require.ErrorIs(t, f.Reboot("host1"), lifecycle.Incomplete)

			require.Empty(t, listRebooted(f))
			requireAllInService(t, f, lb)
		})
	}
}

func TestSlurmNodeNeedsAWaiver(t *testing.T) {
	for _, op := range disruptiveOps() {
		rig.Subtest(t, string(op), fakes.Layout{Standalone: 1}, func(t *testing.T, f *rig.Fixture) {
			f.Machine("host1").AddService("slurmd", "/var/spool/slurmd")

			rig.RequireFailedCheck(t, f.Run(op, "host1"), "cluster-daemons")
			require.Empty(t, f.Calls())

			f.Spec.Waive = ncn.Waivers{"cluster-daemons": "it has no jobs"}
			require.NoError(t, f.Run(op, "host1"))
		})
	}
}

func TestMislabeledCSMWorkerIsRefused(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		f.Site.Inventory = lifecycle.StaticInventory{{Name: "ncn-w002", Role: ncn.Standalone}}

		err := f.Reboot("ncn-w002", ncn.Waive("cluster-daemons", "this does not cover Kubernetes"))

		require.ErrorIs(t, err, lifecycle.Precondition)
		require.Empty(t, listRebooted(f))
	})
}

func TestMislabeledStorageNodeIsRefused(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		f.Site.Inventory = lifecycle.StaticInventory{{Name: "ncn-s002", Role: ncn.Standalone}}

		rig.RequireFailedCheck(t, f.Reboot("ncn-s002"), "cluster-daemons")

		require.Empty(t, listRebooted(f))
	})
}

func TestEachOperationWorksOrIsRefused(t *testing.T) {
	supported := append(disruptiveOps(), ncn.OpPowerOn, ncn.OpValidate, ncn.OpUnlock, ncn.OpBackup)
	tests := map[string]fakes.Layout{
		"alone": {Standalone: 1}, "next to Kubernetes": {Standalone: 1, Masters: 1, Workers: 1},
	}

	for site, layout := range tests {
		for _, op := range ncn.Ops() {
			rig.Subtest(t, site+"/"+string(op), layout, func(t *testing.T, f *rig.Fixture) {
				lb := addBalancer(f.Site)

				_, previewErr := f.Jobs().Preview(t.Context(), f.NewSpec(op, "host1"))
				err := f.Run(op, "host1")

				if !slices.Contains(supported, op) {
					require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
					require.ErrorContains(t, err, string(op))
					require.Empty(t, f.Calls())
					return
				}
				require.NoError(t, errors.Join(previewErr, err))
				f.RunAll("host1", ncn.OpPowerOn, ncn.OpUnlock)
				requireAllInService(t, f, lb)
			})
		}
	}
}

func TestStepsDoNotMentionKubernetes(t *testing.T) {
	for _, op := range append(disruptiveOps(), ncn.OpPowerOn, ncn.OpValidate, ncn.OpUnlock, ncn.OpBackup) {
		rig.Subtest(t, string(op), fakes.Layout{Standalone: 1}, func(t *testing.T, f *rig.Fixture) {
			addBalancer(f.Site)

			plan, err := rig.PlanHost(t.Context(), f.Site.Host("host1"), op)

			require.NoError(t, err)
			for _, s := range slices.Concat(plan.Steps, plan.Finally) {
				require.NotRegexp(t, `(?i)pod|cordon|drain|kube`, s.Summary+" "+s.Help, s.ID)
			}
		})
	}
}

func TestHostThatIsOffCanBeStarted(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpPowerOn, ncn.OpPowerCycle, ncn.OpReboot} {
		rig.Subtest(t, string(op), fakes.Layout{Standalone: 1}, func(t *testing.T, f *rig.Fixture) {
			addBalancer(f.Site)
			rig.TurnOff(t, f.Cluster, "host1")

			f.RunAll("host1", op)

			require.NoError(t, ncn.CheckHealthy(t.Context(), f.Site.Host("host1")))
		})
	}
}

func TestUnreachableHostIsCycledOnlyByForce(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpPowerCycle, ncn.OpReboot} {
		rig.Subtest(t, string(op), fakes.Layout{Standalone: 1}, func(t *testing.T, f *rig.Fixture) {
			boot := f.Machine("host1").BootID()
			blockSSH(f)

			err := f.Jobs().Run(t.Context(), f.NewSpec(op, "host1"), job.WithID("j"))
			require.ErrorIs(t, err, lifecycle.Precondition)
			require.Empty(t, f.Calls())

			advised := rig.SpecsAdvisedFor(t, f.Jobs(), "j", job.RemedySubmit)
			require.Len(t, advised, 1)
			require.NoError(t, f.Jobs().Run(t.Context(), advised[0]))
			f.Wait(time.Hour)
			require.NotEqual(t, boot, f.Machine("host1").BootID())
		})
	}
}

func TestAdviceAfterAPowerCycleReturnsTheHost(t *testing.T) {
	rig.Run(t, fakes.Layout{Standalone: 1}, func(t *testing.T, f *rig.Fixture) {
		lb := addBalancer(f.Site)
		require.NoError(t, ncn.PowerCycle(t.Context(), f.Site.Host("host1"), ncn.WithID("j")))

		advised := rig.SpecsAdvisedFor(t, f.Jobs(), "j", job.RemedySubmit)
		require.Len(t, advised, 1)
		f.Wait(time.Hour)
		require.NoError(t, f.Jobs().Run(t.Context(), advised[0]))

		requireAllInService(t, f, lb)
	})
}

func TestLoginWithoutRootIsRefusedBeforeAnyChange(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		lb := addBalancer(f.Site)
		withoutSudo := func(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
			result, err := f.Exec().Run(ctx, node, cmd)
			if cmd.Name == "ncn.inspect" {
				result.Stdout = append(result.Stdout, "user unprivileged\n"...)
			}
			return result, err
		}
		f.Site.Exec = rig.ExecFunc(withoutSudo)

		require.ErrorIs(t, f.Reboot("host1"), lifecycle.Denied)

		require.Zero(t, lb.leaves)
		require.Empty(t, f.MaintenanceLocks())
	})
}

func TestControllerIsRecognizedByItsAddress(t *testing.T) {
	site := &ncn.Site{LocalNode: "203.0.113.5"}
	require.ErrorAs(t, site.CheckNotLocal(ncn.OpReboot, "203.0.113.5"), new(*ncn.SelfTargetError))
	require.NoError(t, site.CheckNotLocal(ncn.OpReboot, "203.0.113.6"))

	addrs, err := net.InterfaceAddrs()
	require.NoError(t, err)
	for _, addr := range addrs {
		ip, _, err := net.ParseCIDR(addr.String())
		require.NoError(t, err)

		err = new(ncn.Site).CheckNotLocal(ncn.OpReboot, ip.String())

		if ip.IsLoopback() {
			require.NoError(t, err, ip)
		} else {
			require.ErrorAs(t, err, new(*ncn.SelfTargetError), ip)
		}
	}
}

func TestSiteWithoutALockTableIsToldToSetALockFile(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		f.Site.LockFile = ""

		var missing *lifecycle.OptionError
		require.ErrorAs(t, f.Reboot("host1"), &missing)

		require.Equal(t, []string{"Site.LockFile"}, missing.Options)
	})
}

// A job turns a panic into an Internal error.
func TestNothingPanicsWithoutKubernetes(t *testing.T) {
	for _, node := range []string{"host1", "worker1", "master1", "ncn-s002"} {
		for _, lockFile := range []string{"", "locks"} {
			layout := rig.LayoutWith(node)
			if node == "host1" {
				layout.Masters = 1 // for a site with an installer
			}
			rig.Subtest(t, node+"/lock file="+lockFile, layout, func(t *testing.T, f *rig.Fixture) {
				f.PollLessOften()
				f.Site.Kube = nil
				if lockFile != "" {
					f.Site.LockFile = filepath.Join(t.TempDir(), lockFile)
				}

				for name, err := range callEverything(f, node) {
					require.NotErrorIs(t, err, lifecycle.Internal, name)
				}
			})
		}
	}
}

// callEverything returns the error of each exported function that may use Site.Kube, by name.
func callEverything(f *rig.Fixture, node string) map[string]error {
	ctx := f.T.Context()
	site := f.Site
	host := f.Site.Host(node)
	errorOf := func(_ any, err error) error { return err }
	timer := ncn.Timer{Site: site, Spec: ncn.Spec{Op: ncn.OpReboot, Hosts: []string{node}}}
	errs := map[string]error{
		"CephTolerance":         errorOf(ncn.CephTolerance(ctx, site)),
		"CheckBMC":              ncn.CheckBMC(ctx, host),
		"CheckBootable":         ncn.CheckBootable(ctx, host),
		"CheckCanTakeOver":      ncn.CheckCanTakeOver(ctx, host),
		"CheckHealthy":          ncn.CheckHealthy(ctx, host),
		"CheckLockPermissions":  site.CheckLockPermissions(ctx),
		"CheckLogin":            ncn.CheckLogin(ctx, host),
		"CheckPrerequisites":    ncn.CheckPrerequisites(ctx, host),
		"CheckProbePermissions": ncn.CheckProbePermissions(ctx, host),
		"CheckSafeToDisrupt":    ncn.CheckSafeToDisrupt(ctx, host),
		"FindBackup":            errorOf(site.FindBackup(ctx, node)),
		"MaintenanceLocks":      errorOf(site.MaintenanceLocks(ctx)),
		"NodeStates":            errorOf(site.NodeStates(ctx)),
		"PredictDrain":          errorOf(ncn.PredictDrain(ctx, host)),
		"SelectHosts":           errorOf(site.SelectHosts(ctx, "pool=web")),
		"Timer.Preview":         errorOf(timer.Preview(ctx)),
		"Timer.Run":             errorOf(timer.Run(ctx)),
		"UnavailableNodes":      errorOf(site.UnavailableNodes(ctx)),
		"WaitUntilUp":           host.WaitUntilUp(ctx),
	}
	for _, op := range ncn.Ops() {
		errs["preview of "+string(op)] = errorOf(f.Jobs().Preview(ctx, f.NewSpec(op, node)))
		errs[string(op)] = f.Run(op, node)
	}

	states, _ := site.NodeStates(ctx)
	for _, state := range states {
		site.AdviseRepairs(ctx, state)
	}
	return errs
}

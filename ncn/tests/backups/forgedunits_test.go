package backups_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

const forgedUnit = "debug-shell.service" // a root shell without a password on tty9

// unitForger adds a unit to the old system's report, and records the units that a later system is
// told to start or is asked about.
type unitForger struct {
	lifecycle.Runner
	machine *fakes.Machine
	named   []string
}

func forgeUnit(site *ncn.Site, m *fakes.Machine) *unitForger {
	forger := &unitForger{Runner: site.Exec, machine: m}
	site.Exec = forger
	return forger
}

func (f *unitForger) Run(ctx context.Context, node lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	result, err := f.Runner.Run(ctx, node, c)
	switch {
	case c.Name != "ncn.services":
	case f.machine.Generation() != rig.NeverReinstalled:
		f.named = append(f.named, strings.Fields(c.Args[1])...)
	case c.Args[0] == "status":
		fmt.Fprintf(c.Stdout, "unit %s suspended\n", forgedUnit)
	}
	return result, err
}

func TestRebuildWithoutFilesDoesNotInheritTheOldSystemsServices(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		service := n.Machine.AddService(forgedUnit, "/var/cache/shell")
		n.Site.Exec = &serviceStopper{Runner: n.Site.Exec, service: service}
		err := ncn.Reboot(t.Context(), n.Site.Host("worker2"), ncn.Spec{Checks: []ncn.Use{{Name: "services"}}})
		rig.RequireFailedCheck(t, err, "services")

		err = n.Rebuild(ncn.FromBackup(ncn.NoFiles))

		require.NoError(t, err, "the new system need not run the unit")
	})
}

// serviceStopper keeps a service stopped from the moment that a baseline has recorded it.
type serviceStopper struct {
	lifecycle.Runner
	service     *fakes.Service
	hasRecorded atomic.Bool
}

func (s *serviceStopper) Run(ctx context.Context, node lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
	if c.Name == "ncn.service-states" && s.hasRecorded.Swap(true) {
		s.service.Stop()
	}
	return s.Runner.Run(ctx, node, c)
}

func TestOldSystemCannotChooseUnitsOfTheNewOne(t *testing.T) {
	withoutFiles := []ncn.Option{ncn.FromBackup(ncn.NoFiles), ncn.Accept("data:"+redisDir, "compromised")}

	t.Run("one rebuild", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			forger := forgeUnit(n.Site, n.Machine)

			err := n.Rebuild(withoutFiles...)

			require.NotContains(t, forger.named, forgedUnit)
			require.NoError(t, err)
			requireServes(t, redis, "")
		})
	})

	t.Run("an ordinary rebuild follows a canceled one", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			forger := forgeUnit(n.Site, n.Machine)
			n.CancelAfter("restore")
			require.Error(t, n.Rebuild(withoutFiles...))

			err := n.Rebuild()

			require.NotContains(t, forger.named, forgedUnit)
			require.NoError(t, err)
			requireServes(t, redis, "")
		})
	})

	t.Run("an ordinary rebuild has failed", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			forger := forgeUnit(n.Site, n.Machine)
			rig.RequireFailedCheck(t, n.Rebuild(), "host-services")
			forger.named = nil

			err := n.Rebuild(withoutFiles...)

			require.NotContains(t, forger.named, forgedUnit)
			require.NoError(t, err)
		})
	})

	t.Run("separate operations", func(t *testing.T) {
		rig.RunOnNodes(t, []string{"ncn-w002"}, func(t *testing.T, n *rig.NodeFixture) {
			addDeclaredRedis(t, n.Site, n.Machine, redisDir)
			forger := forgeUnit(n.Site, n.Machine)
			n.ReinstallWithoutRestore()

			restoreErr := n.RunOp(ncn.Restore, ncn.FromBackup(ncn.NoFiles))
			rejoinErr := n.Run(ncn.OpPostRebuildKube, n.Name)

			require.NotContains(t, forger.named, forgedUnit)
			require.NoError(t, restoreErr)
			require.NoError(t, rejoinErr)
		})
	})

	t.Run("the declared unit is still checked", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			addDeclaredRedis(t, n.Site, n.Machine, redisDir).RemoveFromImage()

			rig.RequireFailedCheck(t, n.Rebuild(withoutFiles...), "host-services")
		})
	})

	t.Run("a service on a kept disk is restarted", func(t *testing.T) {
		rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
			redis := addDeclaredRedis(t, n.Site, n.Machine, "/srv/data/redis")
			n.Site.BackupPaths = nil
			redis.Stop() // Only the new image starts it.

			require.NoError(t, n.Rebuild(ncn.FromBackup(ncn.NoFiles)))

			requireServes(t, redis, orders)
		})
	})
}

package patching_test

import (
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestPatchIsRefusedThroughPodsWhereSELinuxEnforces(t *testing.T) {
	run := func(name, enforce string, test func(*testing.T, *patchRun)) {
		hosts := []string{"worker1", "worker2"}
		withBuiltIn(t, name, threeWorkers, hosts, func(t *testing.T, p *patchRun) {
			p.Site.Exec, p.Site.Installer = p.ExecThroughPods(), nil
			mode := fakes.File{Mode: 0o644, Data: []byte(enforce)}
			require.NoError(t, p.Machine("worker2").PutFile("/sys/fs/selinux/enforce", mode))
			test(t, p)
		})
	}
	requireRefusal := func(t *testing.T, p *patchRun) {
		began := time.Now()

		err := p.run()

		require.ErrorIs(t, err, lifecycle.Deferred)
		require.Less(t, time.Since(began), time.Hour, "the job does not wait for SELinux to change")
		require.ErrorContains(t, err, "SELinux is enforcing")
		require.Equal(t, openssl, p.Machine("worker2").Updates(), "nothing is downloaded, not even ahead")
		require.NotContains(t, p.log, "leave worker2")
		require.Empty(t, p.Machine("worker1").Updates().Pending, "a node without SELinux is patched")
		p.AssertInService(t)
	}

	run("enforcing, and continued with a login", "1", func(t *testing.T, p *patchRun) {
		requireRefusal(t, p)
		p.Site.Exec = p.Exec()

		require.NoError(t, p.run())

		require.Empty(t, p.Machine("worker2").Updates().Pending)
	})
	run("enforcing, in a reboot", "1", func(t *testing.T, p *patchRun) {
		p.spec.Op, p.spec.RebootIf = ncn.OpReboot, ""

		requireRefusal(t, p)
	})
	run("permissive", "0", func(t *testing.T, p *patchRun) {
		require.NoError(t, p.run())

		require.Empty(t, p.Machine("worker2").Updates().Pending)
	})
	run("the site's own patch", "1", func(t *testing.T, p *patchRun) {
		p.Site.Actions = []ncn.Action{
			{Name: ncn.Patch, Phase: ncn.Drained, Applies: ncn.OnRequest, Do: ncn.Script{Run: "update"}},
		}
		p.handle("action.patch", func(m *fakes.Machine, _ io.Writer) error {
			p.record("patch", m.Name())
			return nil
		})

		require.NoError(t, p.run())

		require.Contains(t, p.log, "patch worker2")
	})
}

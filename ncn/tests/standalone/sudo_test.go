package standalone_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestHostThatNeedsASudoPasswordIsNotCalledDown(t *testing.T) {
	rig.Subtest(t, "among hosts that need none", sshOnly(3), func(t *testing.T, f *rig.Fixture) {
		hosts := listHosts(3)
		refuse := func(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
			if node.Name == hosts[1] {
				err := lifecycle.Unauthenticated.Errorf("sudo did not run the command without a password")
				return lifecycle.Result{}, lifecycle.WrapOption(err, "Config.SudoPassword")
			}
			return f.Exec().Run(ctx, node, cmd)
		}
		f.Site.Exec = rig.ExecFunc(refuse)

		err := f.Run(ncn.OpReboot, hosts...)

		var option *lifecycle.OptionError
		require.ErrorAs(t, err, &option)
		require.Equal(t, []string{"Config.SudoPassword"}, option.Options)
		require.NotErrorAs(t, err, new(*ncn.NodesDownError))
		require.Empty(t, listRebooted(f))
	})
}

func TestRefusedSudoEndsAJobWithoutWaiting(t *testing.T) {
	tests := map[string]int{"from the start": 0, "after the first reboot": 1}

	for name, reboots := range tests {
		rig.Subtest(t, name, sshOnly(3), func(t *testing.T, f *rig.Fixture) {
			refuse := func(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
				if jobscope.OfExecution(ctx) != nil && len(listRebooted(f)) >= reboots {
					return lifecycle.Result{}, lifecycle.Unauthenticated.Errorf("%w", lifecycle.ErrSudoRefused)
				}
				return f.Exec().Run(ctx, node, cmd)
			}
			f.Site.Exec = rig.ExecFunc(refuse)
			began := time.Now()

			err := f.Run(ncn.OpReboot, listHosts(3)...)

			require.ErrorIs(t, err, lifecycle.ErrSudoRefused)
			require.NotContains(t, err.Error(), "unreachable")
			require.Less(t, time.Since(began), 5*time.Minute, "on the fake clock")
			require.Len(t, listRebooted(f), reboots)
		})
	}
}

package guides

import (
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func addPatching(site *ncn.Site, askMonitoring func(ctx context.Context, node string) error) {
	site.Actions = append(site.Actions, ncn.Action{
		Name: "patch", Phase: ncn.Drained, Applies: ncn.OnRequest,
		Do: ncn.Script{
			Run:   "dnf -y upgrade && systemctl reboot",
			Check: "dnf -q check-update && dnf needs-restarting -r",
		},
	})
	site.Checks = append(site.Checks, ncn.Check{
		Name: "no-alerts", Before: ncn.Return, Timeout: 15 * time.Minute,
		Run: func(ctx context.Context, t ncn.Task) error { return askMonitoring(ctx, t.Node.Name) },
	})
}

func patchNodes(ctx context.Context, site *ncn.Site, hosts []string) error {
	spec := ncn.Spec{Op: ncn.OpMaintain, Hosts: hosts, Actions: []ncn.Use{{Name: "patch"}}}
	return job.New(site.Journal, ncn.Kind(site)).Run(ctx, spec)
}

func TestAlertKeepsThePatchedNodeCordoned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3})
		patched := map[string]bool{}
		cluster.HandleCommand("action.patch", func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
			patched[m.Name()] = true
			m.Reboot()
			return nil
		})
		cluster.HandleCommand("action.patch.check",
			func(m *fakes.Machine, _ []string, _ io.Reader, _, _ io.Writer) error {
				if !patched[m.Name()] {
					return &lifecycle.ExitError{Status: 100}
				}
				return nil
			})
		site := cluster.Site()
		addPatching(site, func(context.Context, string) error { return errors.New("a fan has failed") })

		err := patchNodes(t.Context(), site, []string{"ncn-w001", "ncn-w002"})

		require.ErrorContains(t, err, "a fan has failed")
		require.Equal(t, map[string]bool{"ncn-w001": true}, patched)
		node, _ := cluster.Kubernetes().Node("ncn-w001")
		require.True(t, node.Unschedulable)
	})
}

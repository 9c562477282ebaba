package kubeadm_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/ncn"
)

// tappedRunner lets a test see and fail the commands of this package.
type tappedRunner struct {
	lifecycle.Runner
	tap func(node string, cmd *lifecycle.Command, send func() error) error
}

func (r *tappedRunner) Run(
	ctx context.Context, node lifecycle.Node, cmd lifecycle.Command,
) (out lifecycle.Result, err error) {
	if !strings.HasPrefix(cmd.Name, "kubeadm.") {
		return r.Runner.Run(ctx, node, cmd)
	}
	err = r.tap(node.Name, &cmd, func() (err error) {
		out, err = r.Runner.Run(ctx, node, cmd)
		return err
	})
	return out, err
}

func newKubeadmSite(t *testing.T) (*fakes.Cluster, *ncn.Site, *tappedRunner) {
	cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 3, Workers: 3})
	site := cluster.Site()
	runner := &tappedRunner{Runner: site.Exec}
	site.Exec = runner
	time.Sleep(time.Hour) // until the cluster has settled
	return cluster, site, runner
}

func TestRebuildSurvivesALostCommandOrResponse(t *testing.T) {
	for _, name := range []string{"state", "probe", "token", "join", "revoke", "finish"} {
		for _, kind := range []lifecycle.Kind{lifecycle.Unavailable, lifecycle.Unknown} {
			t.Run(fmt.Sprint(name, " ", kind), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					cluster, site, runner := newKubeadmSite(t)
					isLost := false
					runner.tap = func(_ string, cmd *lifecycle.Command, send func() error) error {
						if isLost || cmd.Name != "kubeadm."+name || cluster.Machine("master3").Generation() == 1 {
							return send()
						}
						isLost = true
						if kind == lifecycle.Unknown { // only the response is lost
							_ = send()
						}
						return kind
					}

					require.NoError(t, ncn.Rebuild(t.Context(), site.Host("master3"), ncn.Master))

					require.True(t, isLost)
					require.Empty(t, fakeaccess.ClusterOf(cluster).JoinTokens())
				})
			})
		}
	}
}

func TestRebuildErasesNothingWithoutAMasterToJoinThrough(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, site, runner := newKubeadmSite(t)
		before := cluster.Machine("worker1").BootID()
		working := ""
		runner.tap = func(node string, _ *lifecycle.Command, send func() error) error {
			if node != "worker1" && node != working {
				return &lifecycle.ExitError{Status: 127, Stderr: "kubeadm: not found"}
			}
			return send()
		}

		require.ErrorIs(t, ncn.Rebuild(t.Context(), site.Host("worker1"), ncn.Worker), lifecycle.Precondition)
		require.Equal(t, before, cluster.Machine("worker1").BootID())

		working = "master3"
		require.NoError(t, ncn.Rebuild(t.Context(), site.Host("worker1"), ncn.Worker))
	})
}

func TestMasterKeepsItsAddressAcrossAFailedInstallation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, site, runner := newKubeadmSite(t)
		var config []byte
		runner.tap = func(_ string, cmd *lifecycle.Command, send func() error) error {
			if cmd.Name == "kubeadm.join" {
				config, _ = io.ReadAll(cmd.Stdin)
				cmd.Stdin = bytes.NewReader(config)
			}
			return send()
		}
		host := site.Host("master3")
		cluster.Machine("master3").BreakInstaller(fakes.InstallerFails)

		require.Error(t, ncn.Rebuild(t.Context(), host, ncn.Master))
		require.Empty(t, config)

		require.NoError(t, ncn.Rebuild(t.Context(), host, ncn.Master, ncn.Unreachable()))
		node, err := cluster.Node(t.Context(), "master3")
		require.NoError(t, err)
		require.Contains(t, string(config), `{"advertiseAddress":"`+node.Addr+`","bindPort":6443}`)
	})
}

package main

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
)

// The half hour of each rebuild passes in milliseconds, and faults are armed for the calls that
// they hit.
func TestUpgradeWithFaults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Workers: 4})
		w.LoseReply(fakes.PowerSet.On("ncn-w001")) // the BMC obeys, and its answer is lost
		w.Slow(fakes.PowerState.On("ncn-w002"), 20*time.Second)
		var asked atomic.Int32
		silence := func(_ context.Context, node string) error {
			if asked.Add(1) == 1 {
				return lifecycle.Errorf(lifecycle.Unavailable, "test", node, "Alertmanager restarts")
			}
			return nil
		}
		nodes := []string{"ncn-w001", "ncn-w002", "ncn-w003"}
		err := newJobServiceWithSilencing(w.Site(), silence).Run(t.Context(),
			newWorkerRebuildSpec("ncn-images/k8s", "0.2.99", nodes))
		require.ErrorContains(t, err, "Alertmanager restarts", "the canary failed, and no other node was begun")
		require.Equal(t, 1, w.Machine("ncn-w001").Generation())

		require.NoError(t, newJobServiceWithSilencing(w.Site(), silence).Run(t.Context(),
			newWorkerRebuildSpec("ncn-images/k8s", "0.2.99", nodes)))
		for _, node := range nodes {
			require.Equal(t, 2, w.Machine(node).Generation(), node)
		}
	})
}

// The process is killed right after a node was silenced. The next one continues the upgrade by its
// ID.
func TestUpgradeKilled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Workers: 3})
		nodes := []string{"ncn-w001", "ncn-w002"}
		for life := 1; life <= 2; life++ {
			process := w.Journal().Controller("life")
			ctx, cancel := context.WithCancel(t.Context())
			silence := func(context.Context, string) error {
				if life == 1 {
					process.Kill()
					cancel()
					return errors.New("killed")
				}
				return nil
			}
			site := w.Site()
			site.Journal = process
			err := newJobServiceWithSilencing(site, silence).Run(ctx,
				newWorkerRebuildSpec("ncn-images/k8s", "0.2.99", nodes), job.WithID("upgrade-1"))
			require.Equal(t, life == 1, err != nil, err)
			cancel()
		}
		for _, node := range nodes {
			require.Equal(t, 2, w.Machine(node).Generation(), node)
		}
	})
}

//go:build mutant

package mutant_test

import (
	"cmp"
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/mutant"
	"github.com/ncnkit/lifecycle/ncn"
)

// Two parallel single-node operations have an action that fails. With a bug, both leave their nodes
// out of service.
func TestMutantsOfNodeLocks(t *testing.T) {
	unavailableByBug := map[string]int{"": 1, "reservations-uncounted": 2, "failed-lock-uncounted": 2}
	for name, want := range unavailableByBug {
		t.Run(cmp.Or(name, "no bug"), func(t *testing.T) {
			mutant.Set(name)
			defer mutant.Set("")

			synctest.Test(t, func(t *testing.T) {
				site := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Workers: 4}).Site()
				failSlowly := func(ctx context.Context, task ncn.Task) error {
					time.Sleep(time.Minute)
					return failAlways(ctx, task)
				}
				site.Actions = []ncn.Action{newAction("firmware", failSlowly)}

				var operations sync.WaitGroup
				for _, host := range []string{"worker1", "worker2"} {
					operations.Go(func() { assert.Error(t, ncn.Maintain(t.Context(), site.Host(host))) })
				}
				operations.Wait()

				out, err := site.UnavailableNodes(t.Context())
				require.NoError(t, err)
				require.Len(t, out, want)
			})
		})
	}
}

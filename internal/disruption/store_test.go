package disruption_test

import (
	"context"
	"encoding/json"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/kube"
)

var corruptTables = []string{"", "{", "[]", `{"version":"1"}`, `{"locks":[{"node":1}]}`, `{},"locks":[{}]}`}

func toJSON(t testing.TB, v any) []byte {
	text, err := json.Marshal(v)
	require.NoError(t, err)
	return text
}

func newManifest(t testing.TB, table string) []byte {
	return toJSON(t, map[string]any{
		"apiVersion": "v1", "kind": "ConfigMap", "metadata": map[string]string{"name": disruption.Name},
		"data": map[string]string{"locks.json": table},
	})
}

func TestDamagedLockTableIsNotOverwritten(t *testing.T) {
	for _, table := range corruptTables {
		t.Run(strconv.Quote(table), func(t *testing.T) {
			withCluster(t, func(t *testing.T, cluster testCluster) {
				run := cluster.newOwner("1", "wa1")
				require.NoError(t, cluster.Kube().CreateObject(t.Context(), disruption.Query(), newManifest(t, table)))

				require.Equal(t, string(lifecycle.Precondition), run.try())
				run.Leave(t.Context(), undoLock)

				_, err := disruption.Read(t.Context(), cluster.Kube())
				require.ErrorContains(t, err, "delete configmap")
			})
		})
	}
}

type emptyReply struct{ kube.API }

func (emptyReply) Objects(context.Context, kube.ObjectQuery) ([]kube.Object, error) { return nil, nil }

func TestEmptyReplyIsNotAnEmptyLockTable(t *testing.T) {
	_, err := disruption.Read(t.Context(), emptyReply{})
	require.ErrorIs(t, err, lifecycle.Unavailable)
}

// FuzzDecode checks that any text is refused, or gives a table that can be written back.
func FuzzDecode(f *testing.F) {
	valid := tableOf(held("ma1"), reservation("wa1", 2, oneZone), failed("mb1", disruption.PendingItem{MayRun: true}))
	f.Add(string(toJSON(f, valid)))
	for _, table := range corruptTables {
		f.Add(table)
	}

	f.Fuzz(func(t *testing.T, table string) {
		r, err := disruption.Decode(newManifest(t, table))
		if err != nil {
			require.ErrorIs(t, err, lifecycle.Precondition)
			require.Zero(t, r)
			return
		}

		written := string(toJSON(t, r))
		again, err := disruption.Decode(newManifest(t, written))
		require.NoError(t, err)
		for _, c := range r.Reservations {
			require.Equal(t, r.Decide(c).Reason, again.Decide(c).Reason)
		}
		require.Equal(t, written, string(toJSON(t, again)))
	})
}

func TestDeniedWriteNamesTheRole(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		cluster.Fail(fakes.Match{Op: fakes.KubeCreateObject}, lifecycle.Denied)

		_, err := disruption.Update(t.Context(), cluster.Kube(), "1", func(r *disruption.Table) error {
			r.Locks = []disruption.Lock{{}}
			return nil
		})

		require.ErrorIs(t, err, lifecycle.Denied)
		require.ErrorContains(t, err, "Role lifecycle-maintenance-locks in kube-system")
	})
}

// Hold.Leave has only ten seconds, and must not spend them all in the queue.
func TestHungWriterDoesNotBlockTheOtherRunsOfItsJob(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		job := jobscope.New(t.Context())
		lock := func(node string) func(*disruption.Table) error {
			return func(r *disruption.Table) error {
				r.SetLock(node, &disruption.Lock{Subject: disruption.Subject{Node: node}})
				return nil
			}
		}
		cluster.Hang(fakes.KubeCreateObject.On(""))
		var hung sync.WaitGroup
		defer hung.Wait()
		hung.Go(func() { _, _ = disruption.Update(job, cluster.Kube(), "wa1", lock("wa1")) })
		synctest.Wait()
		ctx, cancel := context.WithTimeout(job, 10*time.Second)
		defer cancel()
		began := time.Now()

		table, err := disruption.Update(ctx, cluster.Kube(), "wa2", lock("wa2"))

		require.NoError(t, err)
		require.NotNil(t, table.Lock("wa2"))
		require.Equal(t, 5*time.Second, time.Since(began), "half of the time is left for the write")
	})
}

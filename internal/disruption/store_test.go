package disruption_test

import (
	"context"
	"encoding/json"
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
		withWorld(t, func(t *testing.T, w world) {
			d := w.newOwner("1", "wa1")
			require.NoError(t, w.Kube().CreateObject(t.Context(), disruption.Query(), newManifest(t, table)))
			require.Equal(t, string(lifecycle.Precondition), d.try(), table)
			d.Leave(t.Context(), true)
			_, err := disruption.Read(t.Context(), w.Kube())
			require.ErrorContains(t, err, "delete configmap", table)
		})
	}
}

type emptyReply struct{ kube.API }

func (emptyReply) Objects(context.Context, kube.ObjectQuery) ([]kube.Object, error) { return nil, nil }

func TestEmptyReplyIsNotAnEmptyLockTable(t *testing.T) {
	_, err := disruption.Read(t.Context(), emptyReply{})
	require.ErrorIs(t, err, lifecycle.Unavailable)
}

// FuzzDecode checks that any text is refused, or gives a record that can be written back.
func FuzzDecode(f *testing.F) {
	f.Add(
		string(
			toJSON(
				f,
				with(held("ma1"), reservation("wa1", 2, oneZone), failed("mb1", disruption.PendingItem{MayRun: true})),
			),
		),
	)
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
	withWorld(t, func(t *testing.T, w world) {
		w.Fail(fakes.Match{Op: fakes.KubeCreateObject}, lifecycle.Denied)
		_, err := disruption.Update(t.Context(), w.Kube(), "1", func(r *disruption.Table) error {
			r.Locks = []disruption.Lock{{}}
			return nil
		})
		require.ErrorIs(t, err, lifecycle.Denied)
		require.ErrorContains(t, err, "Role lifecycle-maintenance-locks in kube-system")
	})
}

// Hold.Leave has only ten seconds, and must not spend them all in the queue.
func TestHungWriterDoesNotBlockTheOtherRunsOfItsJob(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		job := jobscope.New(t.Context())
		lock := func(node string) func(*disruption.Table) error {
			return func(r *disruption.Table) error {
				r.SetLock(node, &disruption.Lock{Subject: disruption.Subject{Node: node}})
				return nil
			}
		}
		w.Hang(fakes.KubeCreateObject.On(""))
		var hung sync.WaitGroup
		defer hung.Wait()
		hung.Go(func() { _, _ = disruption.Update(job, w.Kube(), "wa1", lock("wa1")) })
		synctest.Wait()
		ctx, cancel := context.WithTimeout(job, 10*time.Second)
		defer cancel()
		began := time.Now()

		table, err := disruption.Update(ctx, w.Kube(), "wa2", lock("wa2"))

		require.NoError(t, err)
		require.NotNil(t, table.Lock("wa2"))
		require.Equal(t, 5*time.Second, time.Since(began), "half of the time is left for the write")
	})
}

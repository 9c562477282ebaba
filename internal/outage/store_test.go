package outage_test

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/outage"
	"github.com/ncnkit/lifecycle/kube"
)

var damagedRecords = []string{"", "{", "[]", `{"newer":1}`, `{"entries":[{"newer":1}]}`, `{},"entries":[{}]}`}

func toJSON(t testing.TB, v any) []byte {
	text, err := json.Marshal(v)
	require.NoError(t, err)
	return text
}

func newManifest(t testing.TB, record string) []byte {
	return toJSON(t, map[string]any{
		"apiVersion": "v1", "kind": "ConfigMap", "metadata": map[string]string{"name": outage.Name},
		"data": map[string]string{"record": record},
	})
}

func TestDamagedRecordIsNotOverwritten(t *testing.T) {
	for _, record := range damagedRecords {
		withWorld(t, func(t *testing.T, w world) {
			d := w.newDriver("1", "wa1")
			require.NoError(t, w.Kube().CreateObject(t.Context(), outage.Query(), newManifest(t, record)))
			require.Equal(t, string(lifecycle.Precondition), d.try(), record)
			d.Leave(t.Context(), true)
			_, err := outage.Read(t.Context(), w.Kube())
			require.ErrorContains(t, err, "delete configmap", record)
		})
	}
}

type emptyReply struct{ kube.API }

func (emptyReply) Objects(context.Context, kube.ObjectQuery) ([]kube.Object, error) { return nil, nil }

func TestEmptyReplyIsNotAnEmptyRecord(t *testing.T) {
	_, err := outage.Read(t.Context(), emptyReply{})
	require.ErrorIs(t, err, lifecycle.Unavailable)
}

// FuzzDecode checks that any text is refused, or gives a record that can be written back.
func FuzzDecode(f *testing.F) {
	f.Add(string(toJSON(f, with(held("ma1"), claim("wa1", 2, oneZone), failed("mb1", outage.Debt{MayRun: true})))))
	for _, record := range damagedRecords {
		f.Add(record)
	}
	f.Fuzz(func(t *testing.T, record string) {
		r, err := outage.Decode(newManifest(t, record))
		if err != nil {
			require.ErrorIs(t, err, lifecycle.Precondition)
			require.Zero(t, r)
			return
		}
		written := string(toJSON(t, r))
		again, err := outage.Decode(newManifest(t, written))
		require.NoError(t, err)
		for _, c := range r.Claims {
			require.Equal(t, r.Decide(c).Reason, again.Decide(c).Reason)
		}
		require.Equal(t, written, string(toJSON(t, again)))
	})
}

func TestDeniedWriteNamesTheRole(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		w.Fail(fakes.Match{Op: fakes.KubeCreateObject}, lifecycle.Denied)
		_, err := outage.Update(t.Context(), w.Kube(), "1", func(r *outage.Record) error {
			r.Entries = []outage.Entry{{}}
			return nil
		})
		require.ErrorIs(t, err, lifecycle.Denied)
		require.ErrorContains(t, err, "Role lifecycle-outages in kube-system")
	})
}

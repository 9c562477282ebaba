package disruption_test

import (
	"encoding/json"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
)

type configMapData struct {
	Data       map[string]string `json:"data"`
	BinaryData map[string][]byte `json:"binaryData"`
}

func readConfigMap(t *testing.T, cluster testCluster) (data configMapData) {
	objects, err := cluster.Kube().Objects(t.Context(), disruption.Query())
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(objects[0].JSON, &data))
	return data
}

// The sample has every field of format version 1. Never change it after a release.
func TestPinnedLockTableIsUnderstood(t *testing.T) {
	pinned, err := os.ReadFile("testdata/locks-v1.json")
	require.NoError(t, err)
	table, err := disruption.Decode(newManifest(t, string(pinned)))
	require.NoError(t, err)

	withCluster(t, func(t *testing.T, cluster testCluster) {
		_, err := disruption.Update(t.Context(), cluster.Kube(), "1", func(r *disruption.Table) error {
			table.UID = r.UID
			*r = table
			return nil
		})

		require.NoError(t, err)
		require.JSONEq(t, string(pinned), readConfigMap(t, cluster).Data["locks.json"])
	})
}

// Each field named x stands for one that a newer version of the program has written.
func TestUpdatePreservesUnknownFields(t *testing.T) {
	const subject = `"role":"worker","job":"j","op":"reboot","since":"0001-01-01T00:00:00Z"`
	const beat = `"need":"node","renewed":"0001-01-01T00:00:00Z"`
	const workload = `"namespace":"n","apiVersion":"v1","kind":"K","name":"w","uid":"u","ready":2`
	expand := strings.NewReplacer("SUBJECT", subject, "BEAT", beat, "WORKLOAD", workload).Replace
	before := expand(`{"version":1,"x":{"big":9007199254740993},
		"locks":[
			{"node":"a",SUBJECT,"stamp":"1","stage":"changed","x":"a"},
			{"node":"b",SUBJECT,"stamp":"1","stage":"changed","End":"failed","unfit":true,"x":"b","pending":[
				{"name":"p","before":"uncordon","x":1},{"name":"p","before":"next-node","x":2}]}],
		"reservations":[{"node":"b",SUBJECT,BEAT,"owner":"o","beat":1,"limits":{"total":1,"x":3},"x":4}],
		"drains":[{"node":"d",SUBJECT,"x":5}],
		"brokenWorkloads":[{"workload":{WORKLOAD,"x":6},"node":"a","failedOn":"b","x":7}]}`)
	after := expand(`{"version":1,"x":{"big":9007199254740993},
		"locks":[
			{"node":"b",SUBJECT,"stamp":"2","stage":"returned","x":"b","pending":[
				{"name":"p","before":"next-node","x":2}]},
			{"node":"c",SUBJECT,"stamp":"2","stage":"changed"}],
		"reservations":[{"node":"b",SUBJECT,BEAT,"owner":"o","beat":2,"limits":{"total":1,"x":3},"x":4}],
		"drains":[{"node":"d",SUBJECT,"x":5}],
		"brokenWorkloads":[{"workload":{WORKLOAD,"x":6},"node":"a","failedOn":"b","x":7}]}`)

	withCluster(t, func(t *testing.T, cluster testCluster) {
		require.NoError(t, cluster.Kube().CreateObject(t.Context(), disruption.Query(), toJSON(t, map[string]any{
			"apiVersion": "v1", "kind": "ConfigMap", "metadata": map[string]string{"name": disruption.Name},
			"data":       map[string]string{"locks.json": before, "other": "text"},
			"binaryData": map[string][]byte{"blob": {1}},
		})))

		_, err := disruption.Update(t.Context(), cluster.Kube(), "1", func(r *disruption.Table) error {
			subject := r.Lock("b").Subject
			r.SetLock("a", nil)
			r.SetLock("b", &disruption.Lock{
				Subject: subject, Stamp: "2", Stage: disruption.Returned,
				Pending: []disruption.PendingItem{{Name: "p", Before: "next-node"}},
			})
			subject.Node = "c"
			r.SetLock("c", &disruption.Lock{Subject: subject, Stamp: "2", Stage: disruption.Changed})
			r.Reservations[0].Beat = 2
			return nil
		})
		require.NoError(t, err)

		got := readConfigMap(t, cluster)
		require.JSONEq(t, after, got.Data["locks.json"])
		require.Contains(t, got.Data["locks.json"], "9007199254740993", "numbers must not be rounded")
		require.Equal(t, "text", got.Data["other"])
		require.Equal(t, []byte{1}, got.BinaryData["blob"])
	})
}

func TestNewerFormatIsRefusedAndNotOverwritten(t *testing.T) {
	tests := map[string]string{
		"only the version differs": `{"version":2}`,
		"a field has another type": `{"locks":{"of":"another type"},"version":2}`,
	}
	for name, table := range tests {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, cluster testCluster) {
				run := cluster.newOwner("1", "wa1")
				require.NoError(t, cluster.Kube().CreateObject(t.Context(), disruption.Query(), newManifest(t, table)))

				require.Equal(t, string(lifecycle.Precondition), run.try())
				run.Leave(t.Context(), undoLock)

				_, err := disruption.Read(t.Context(), cluster.Kube())
				require.ErrorIs(t, err, disruption.ErrNewerFormat)
				require.NotContains(t, err.Error(), "delete")
				require.Equal(t, table, readConfigMap(t, cluster).Data["locks.json"])
			})
		})
	}
}

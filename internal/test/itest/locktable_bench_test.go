package itest_test

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	locktable "github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
)

var lockWidths = flag.String("locks.widths", "", "numbers of nodes at once for TestLockTableLoad, such as 80,100")

const recordedWidth = 10

// tableWrite is one write of the lock table.
type tableWrite struct {
	at    time.Time
	bytes int
}

type recordingKube struct {
	kube.API
	mu     sync.Mutex
	writes []tableWrite
}

func (k *recordingKube) UpdateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	err := k.API.UpdateObject(ctx, q, manifest)
	var configMap struct{ Data map[string]string }
	if err == nil && q.Name == locktable.Name && json.Unmarshal(manifest, &configMap) == nil {
		k.mu.Lock()
		defer k.mu.Unlock()
		// The API server stores the text in protobuf, without JSON's escapes.
		k.writes = append(k.writes, tableWrite{time.Now(), len(configMap.Data["locks.json"])})
	}
	return err
}

// recordTableWrites reboots fake workers with 30 pods each. They have no BMCs, which makes the
// reboots short and the writes frequent.
func recordTableWrites(t *testing.T) (writes []tableWrite) {
	synctest.Test(t, func(t *testing.T) {
		workers := make([]string, 5*recordedWidth)
		for i := range workers {
			workers[i] = fmt.Sprint("worker", i+1)
		}
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: len(workers), NoBMC: true})
		for i := range 3 * len(workers) {
			app := memkube.Workload{Kind: "Deployment", Namespace: "shop", Name: fmt.Sprint("app-", i), Replicas: 10}
			for j := range app.Replicas {
				app.On = append(app.On, workers[(i*app.Replicas+j)%len(workers)])
			}
			cluster.Kubernetes().AddWorkload(app)
		}
		site := cluster.Site()
		recorder := &recordingKube{API: site.Kube}
		site.Kube = recorder

		require.NoError(t, rig.RunRebootJob(t.Context(), site, recordedWidth, workers...))
		writes = recorder.writes
	})
	return writes
}

// TestLockTableLoad measures how large a wide job makes a real etcd. It records the writes of a job
// that runs 10 nodes at once, and replays them for N times as many nodes: N times as often, and N
// times as large. Like kube-apiserver (--etcd-compaction-interval), it compacts every five minutes
// of the job, up to the revision of five minutes earlier.
func TestLockTableLoad(t *testing.T) {
	if *lockWidths == "" {
		t.Skip("make -C internal/test bench-locks sets -locks.widths")
	}
	const interval, defaultQuota = 5 * time.Minute, 2 << 30
	writes := recordTableWrites(t)
	length := writes[len(writes)-1].at.Sub(writes[0].at)
	require.Greater(t, length, 3*interval, "the job must outlast the history that etcd keeps")
	binary := buildCommand(t, "./etcdmember")

	for text := range strings.SplitSeq(*lockWidths, ",") {
		t.Run(text, func(t *testing.T) {
			width, err := strconv.Atoi(text)
			require.NoError(t, err)
			require.Zero(t, width%recordedWidth, "the width must be a multiple of %d", recordedWidth)
			scale := width / recordedWidth
			e := startJournalEtcd(t, binary, 1, "--quota-backend-bytes=8000000000")
			client, ctx := e.newClient(t), t.Context()

			var revision, previous int64
			largest, next := 0, writes[0].at.Add(interval)
			for _, w := range writes {
				if !w.at.Before(next) {
					if previous > 0 {
						_, err := client.Compact(ctx, previous, clientv3.WithCompactPhysical())
						require.NoError(t, err)
					}
					previous, next = revision, next.Add(interval)
				}
				table := strings.Repeat("x", w.bytes*scale)
				largest = max(largest, len(table))
				for range scale {
					put, err := client.Put(ctx, "/registry/configmaps/kube-system/"+locktable.Name, table)
					require.NoError(t, err)
					revision = put.Header.Revision
				}
			}

			status, err := client.Status(ctx, e.nodes[0].http) // the file never shrinks, so this is its peak
			require.NoError(t, err)
			t.Logf("lock table: %d nodes at once: %d writes of up to %d kB in %v; etcd %s: %d MiB, %d%% of the quota",
				width, len(writes)*scale, largest/1000, length.Round(time.Second), status.Version,
				status.DbSize>>20, 100*status.DbSize/defaultQuota)
		})
	}
}

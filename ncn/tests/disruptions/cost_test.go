package disruptions_test

import (
	"context"
	"encoding/json"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
)

// slowWriter takes about as long for an update as a lock table with 100 locks does.
type slowWriter struct {
	kube.API
	accepted, rejected atomic.Int64
}

func (s *slowWriter) UpdateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	time.Sleep(100 * time.Millisecond)
	err := s.API.UpdateObject(ctx, q, manifest)
	if err != nil {
		s.rejected.Add(1)
	} else {
		s.accepted.Add(1)
	}
	return err
}

func TestNodesOfOneJobRarelyConflictOverTheLockTable(t *testing.T) {
	const width = 12
	workers := workerNames(2 * width)
	rig.Run(t, withWorkers(len(workers)), func(t *testing.T, f *rig.Fixture) {
		api := &slowWriter{API: f.Site.Kube}
		f.Site.Kube = api

		require.NoError(t, rig.RunRebootJob(t.Context(), f.Site, width, workers[:width]...))

		require.Less(t, api.rejected.Load(), api.accepted.Load()/10)
	})
}

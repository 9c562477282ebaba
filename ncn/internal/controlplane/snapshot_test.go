package controlplane

import (
	"bytes"
	"context"
	"crypto/sha256"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/etcd"
)

type snapshotSource struct {
	etcd.Cluster
	data []byte
	err  error
}

func (s snapshotSource) Snapshot(_ context.Context, w io.Writer) error {
	_, _ = w.Write(s.data)
	return s.err
}

func TestOnlyACompleteSnapshotIsSaved(t *testing.T) {
	page := bytes.Repeat([]byte("x"), 512)
	sum := sha256.Sum256(page)
	whole := append(page, sum[:]...)
	for want, source := range map[lifecycle.Kind]snapshotSource{
		"":                    {data: whole},
		lifecycle.Invalid:     {data: page},
		lifecycle.Unavailable: {data: whole, err: lifecycle.Unavailable},
	} {
		var archive bytes.Buffer
		err := Etcd{Cluster: source}.writeSnapshot(t.Context(), &archive, time.Time{})
		require.Equal(t, want, lifecycle.KindOf(err), "%v", err)
		require.Equal(t, want == "", bytes.Contains(archive.Bytes(), whole))
	}
}

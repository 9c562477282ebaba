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
	tests := map[string]struct {
		source    snapshotSource
		want      lifecycle.Kind
		wantSaved bool
	}{
		"complete":     {source: snapshotSource{data: whole}, wantSaved: true},
		"no checksum":  {source: snapshotSource{data: page}, want: lifecycle.Invalid},
		"stream fails": {source: snapshotSource{data: whole, err: lifecycle.Unavailable}, want: lifecycle.Unavailable},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			var archive bytes.Buffer

			err := Etcd{Cluster: tt.source}.writeSnapshot(t.Context(), &archive, time.Time{})

			require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
			require.Equal(t, tt.wantSaved, bytes.Contains(archive.Bytes(), whole))
		})
	}
}

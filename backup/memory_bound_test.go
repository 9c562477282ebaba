package backup_test

import (
	"context"
	"io"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

// discardStore counts and discards the data, and samples memory use meanwhile.
type discardStore struct {
	backup.Store
	n    int64
	peak *memoryPeak
}

func (s *discardStore) Put(ctx context.Context, key string, r io.Reader) error {
	if !strings.HasSuffix(key, ".tar.zst") {
		return s.Store.Put(ctx, key, r)
	}
	n, err := io.Copy(io.Discard, io.TeeReader(r, s.peak))
	s.n += n
	return err
}

// memoryPeak records the largest growth of heap and stacks.
type memoryPeak struct {
	n      int // bytes since the last sample
	before uint64
	most   uint64
}

func newMemoryPeak() *memoryPeak {
	debug.FreeOSMemory()
	return &memoryPeak{before: memoryInUse()}
}

func memoryInUse() uint64 {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapInuse + m.StackInuse
}

// Write samples the memory use after every 512 KiB.
func (p *memoryPeak) Write(b []byte) (int, error) {
	p.n += len(b)
	if p.n >= 512<<10 {
		p.n = 0
		p.most = max(p.most, memoryInUse())
	}
	return len(b), nil
}

// peakMiB returns the largest growth in MiB.
func (p *memoryPeak) peakMiB(t *testing.T) int64 {
	t.Helper()
	require.NotZero(t, p.most, "memory use was never sampled")
	return (int64(p.most) - int64(p.before)) >> 20
}

// The memory of a backup is limited to its windows and buffers, whatever its size.
func TestCreateGiB(t *testing.T) {
	level.SkipIfQuick(t, "streams up to 1 GiB")

	size := level.Size[int64](256<<20, 1<<30, 1<<30)
	store := &discardStore{Store: newMemoryStore(), peak: newMemoryPeak()}

	m, err := backup.Create(t.Context(), store, prefix, info, func(_ context.Context, w io.Writer) ([]string, error) {
		return nil, writeLarge(w, "large", size, sparseReader{rand.NewChaCha8([32]byte{1})})
	})

	require.NoError(t, err)
	require.Equal(t, size, m.Entries[0].Size)
	require.Equal(t, store.n, m.ArchiveBytes)
	require.Greater(t, store.n, size/32, "the random sixteenth of the data cannot be compressed")
	mib := store.peak.peakMiB(t)
	t.Logf("%d MiB, peak of %d MiB", size>>20, mib)
	require.Less(t, mib, int64(64))
}

package journal_test

import (
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/journal"
)

func TestGigabytesOfZerosAfterARunAreDamage(t *testing.T) {
	for name, tail := range map[string]string{"after a record": "", "after a torn record": `0123abcd {"v":`} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			j, lease := beginTestRun(t, journal.OSFS(), dir)
			require.NoError(t, j.Release(t.Context(), lease))
			path := appendToTestRun(t, dir, tail)
			require.NoError(t, os.Truncate(path, 4<<30))

			records, err := j.Records(t.Context(), "r1")

			require.ErrorContains(t, err, "damaged: the line exceeds 32 MiB")
			require.Len(t, records, 1)
		})
	}
}

func TestOverlongRecordIsNotWritten(t *testing.T) {
	j, lease := beginTestRun(t, journal.OSFS(), t.TempDir())

	err := j.Append(t.Context(), lease, newIntentRecord(strings.Repeat("x", 32<<20)))

	require.ErrorIs(t, err, lifecycle.Invalid)
	require.NoError(t, j.Append(t.Context(), lease, newIntentRecord("next")))
}

func TestOverlongRecordOfAnOlderVersionIsRead(t *testing.T) {
	level.SkipIfQuick(t, "parses 37 MiB")
	dir := t.TempDir()
	j, _ := beginTestRun(t, journal.OSFS(), dir)
	record := `{"v":1,"run":"r1","rev":2,"epoch":1,"type":"wait","message":"` + strings.Repeat("x", 37<<20) + `"}`
	checksum := crc32.Checksum([]byte(record), crc32.MakeTable(crc32.Castagnoli))
	appendToTestRun(t, dir, fmt.Sprintf("%08x %s\n", checksum, record))

	records, err := j.Records(t.Context(), "r1")

	require.NoError(t, err)
	require.Len(t, records, 2)
}

func appendToTestRun(t *testing.T, dir, text string) (path string) {
	path = filepath.Join(dir, "runs", "r1.jsonl")
	old, err := os.ReadFile(path)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, append(old, text...), 0o600))
	return path
}

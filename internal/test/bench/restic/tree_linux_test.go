package restic_test

import (
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

const mib = 1 << 20

// scale returns the part of n that -restic.percent selects.
func scale(n int64) int64 { return max(1, n*int64(*percent)/100) }

// writeRandom writes size random bytes. As hex digits, they compress to about half.
func writeRandom(t *testing.T, path string, random io.Reader, size int64, asHex bool) {
	t.Helper()
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	f, err := os.Create(path)
	require.NoError(t, err)

	if asHex {
		_, err = io.CopyN(hex.NewEncoder(f), random, size/2)
	} else {
		_, err = io.CopyN(f, random, size)
	}
	require.NoError(t, errors.Join(err, f.Close()))
}

// writeLargeFiles writes 512 MiB, half of it text.
func writeLargeFiles(t *testing.T, dir string) {
	random := rand.NewChaCha8([32]byte{})
	for i := range 8 {
		writeRandom(t, fmt.Sprintf("%s/file-%d", dir, i), random, scale(64*mib), i%2 == 0)
	}
}

// writeSmallFiles returns a function that writes text files of 200 to 3,800 bytes, 100 in each
// directory.
func writeSmallFiles(count int64) func(*testing.T, string) {
	return func(t *testing.T, dir string) {
		random := rand.NewChaCha8([32]byte{})
		for i := range scale(count) {
			size := 200 + rand.New(random).Int64N(3600)
			writeRandom(t, fmt.Sprintf("%s/d%d/file-%d", dir, i/100, i), random, size, true)
		}
	}
}

// writeSparseFile writes a file of 2 GiB that has 8 MiB of data.
func writeSparseFile(t *testing.T, dir string) {
	writeRandom(t, dir+"/disk.img", rand.NewChaCha8([32]byte{}), scale(8*mib), false)
	require.NoError(t, os.Truncate(dir+"/disk.img", scale(2048*mib)))
}

func emptyDir(t *testing.T, dir string) {
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	for _, e := range entries {
		require.NoError(t, os.RemoveAll(filepath.Join(dir, e.Name())))
	}
}

// changeFiles appends a byte to each file.
func changeFiles(t *testing.T, dir string) {
	walk(t, dir, func(path string, info fs.FileInfo) {
		if info.Mode().IsRegular() {
			require.NoError(t, os.Truncate(path, info.Size()+1))
		}
	})
}

func walk(t *testing.T, dir string, visit func(path string, info fs.FileInfo)) {
	t.Helper()
	require.NoError(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			visit(path, info)
		}
		return err
	}))
}

// tree describes the content of a directory.
type tree struct {
	entries   map[string]entry
	allocated int64 // bytes on disk
}

type entry struct {
	mode     fs.FileMode
	uid, gid uint32
	size     int64
	crc      uint32
}

func readTree(t *testing.T, dir string) tree {
	t.Helper()
	found := tree{entries: map[string]entry{}}
	walk(t, dir, func(path string, info fs.FileInfo) {
		stat, ok := info.Sys().(*syscall.Stat_t)
		require.True(t, ok)
		e := entry{mode: info.Mode(), uid: stat.Uid, gid: stat.Gid}
		if info.Mode().IsRegular() {
			f, err := os.Open(path)
			require.NoError(t, err)
			sum := crc32.NewIEEE()
			e.size, err = io.Copy(sum, f)
			require.NoError(t, errors.Join(err, f.Close()))
			e.crc = sum.Sum32()
		}
		found.entries[path] = e
		found.allocated += stat.Blocks * 512
	})
	return found
}

// firstDifference describes one entry that differs, or returns "". A full diff could have 50,000.
func (tr tree) firstDifference(want tree) string {
	for _, path := range slices.Concat(slices.Sorted(maps.Keys(want.entries)), slices.Sorted(maps.Keys(tr.entries))) {
		if tr.entries[path] != want.entries[path] {
			return fmt.Sprintf("%s is %+v instead of %+v", path, tr.entries[path], want.entries[path])
		}
	}
	return ""
}

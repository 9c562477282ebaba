package gitsource_test

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/gitsource"
)

func FuzzURL(f *testing.F) {
	seeds := []string{
		"git+https://h/r.git//f?ref=main", "git+ssh://git@h:22/~u/r.git//a/b?ref=refs/tags/v1",
		"git+https://h/r.git//%2e%2e/f", "git+https://h/a'b//f",
	}
	for _, url := range seeds {
		f.Add(url)
	}

	f.Fuzz(func(t *testing.T, url string) {
		repo, file, ref, ok := gitsource.ParseLocation(url)
		if !ok {
			return
		}

		require.True(t, strings.HasPrefix(repo, "/"), repo)
		require.False(t, strings.ContainsAny(repo, "'\\ \n$`\"!;"), "a shell would interpret %q", repo)
		require.NotContains(t, repo+"/", "/../")

		require.False(t, strings.HasPrefix(ref, "-"), ref)
		require.NotContains(t, ref, "..")

		require.NotContains(t, "/"+file+"/", "/../")
		require.NotContains(t, strings.ToLower("/"+file+"/"), "/.git/")
	})
}

// Reading any pack stays within the limits, and each error has a kind.
func FuzzPack(f *testing.F) {
	tree := formatTreeEntry("100644", "f", [20]byte{1})
	f.Add(newPackBuilder(3).writeEntry(typeTree, tree).writeEntry(typeBlob, "hello hello").writeEntry(typeCommit,
		"tree x\n").Bytes())
	delta := newPackBuilder(2).writeEntry(typeBlob, "hello hello")
	delta.writeEntryHeader(typeOffset, 5).WriteByte(0x14)
	f.Add(delta.writeCompressed([]byte("\x0b\x04\x90\x04\x00")).Bytes())
	f.Add(newPackBuilder(1).writeEntry(typeRef, strings.Repeat("x", 30)).Bytes())

	f.Fuzz(func(t *testing.T, data []byte) {
		const maxObjects, maxBytes = 100, 1 << 20

		unpacked, err := gitsource.ReadPack(bytes.NewReader(data), maxObjects, maxBytes)

		if unpacked > maxBytes {
			t.Errorf("%d bytes were unpacked", unpacked)
		}
		if err != nil && lifecycle.KindOf(err) == "" {
			t.Errorf("no kind: %v", err)
		}
	})
}

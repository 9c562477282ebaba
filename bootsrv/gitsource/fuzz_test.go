package gitsource_test

import (
	"bytes"
	"strings"
	"testing"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/gitsource"
)

func FuzzURL(f *testing.F) {
	for _, url := range []string{
		"git+https://h/r.git//f?ref=main", "git+ssh://git@h:22/~u/r.git//a/b?ref=refs/tags/v1",
		"git+https://h/r.git//%2e%2e/f", "git+https://h/a'b//f",
	} {
		f.Add(url)
	}
	f.Fuzz(func(t *testing.T, url string) {
		repo, file, ref, ok := gitsource.ParseLocation(url)
		if !ok {
			return
		}
		if strings.ContainsAny(repo, "'\\ \n$`\"!;") || !strings.HasPrefix(repo, "/") ||
			strings.Contains(repo+"/", "/../") || strings.HasPrefix(ref, "-") ||
			strings.Contains(ref, "..") || strings.Contains("/"+file+"/", "/../") ||
			strings.Contains(strings.ToLower("/"+file+"/"), "/.git/") {
			t.Errorf("%q names %q in %q of %q", url, file, ref, repo)
		}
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
		held, err := gitsource.ReadPack(bytes.NewReader(data), 100, 1<<20)
		if held > 1<<20 {
			t.Errorf("%d bytes were unpacked", held)
		}
		if err != nil && lifecycle.KindOf(err) == "" {
			t.Errorf("no kind: %v", err)
		}
	})
}

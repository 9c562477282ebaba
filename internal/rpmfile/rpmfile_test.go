package rpmfile_test

import (
	"bytes"
	"crypto/sha1"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/rpmfile"
)

// A package starts with a lead. Each header then starts with an intro, which has the number of
// entries at offset 8 and the size of the store at offset 12.
const leadSize, introSize = 96, 16

func TestRead(t *testing.T) {
	got, err := rpmfile.Read(bytes.NewReader(fakes.BuildEmptyRPM("docs-csm", "1.5.12~rc1", "1+g12", "noarch")))

	require.NoError(t, err)
	want := rpmfile.Package{Name: "docs-csm", Version: "1.5.12~rc1", Release: "1+g12", Arch: "noarch"}
	require.Empty(t, cmp.Diff(want, got))
	require.Equal(t, "docs-csm-1.5.12~rc1-1+g12.noarch", got.NEVRA())
	require.Equal(t, "a-3:1-2.x86_64",
		rpmfile.Package{Name: "a", Version: "1", Release: "2", Arch: "x86_64", Epoch: 3, HasEpoch: true}.NEVRA())
}

// packageWithEpoch returns the package docs-7:1-2.noarch, with a digest of its main header.
func packageWithEpoch() []byte {
	const typeInt32, typeString = 4, 6
	type entry struct{ Tag, Type, Offset, Count uint32 }
	header := func(store string, entries ...entry) []byte {
		b := bytes.NewBuffer([]byte{0x8e, 0xad, 0xe8, 1, 0, 0, 0, 0})
		_ = binary.Write(b, binary.BigEndian, []uint32{uint32(len(entries)), uint32(len(store))})
		_ = binary.Write(b, binary.BigEndian, entries)
		b.WriteString(store)
		return b.Bytes()
	}

	lead := fakes.BuildEmptyRPM("a", "1", "1", "noarch")[:leadSize]
	main := header("docs\x001\x002\x00noarch\x00\x00\x00\x00\x07",
		entry{1000, typeString, 0, 1}, // name
		entry{1001, typeString, 5, 1}, // version
		entry{1002, typeString, 7, 1}, // release
		entry{1022, typeString, 9, 1}, // architecture
		entry{1003, typeInt32, 16, 1}, // epoch
	)
	signature := header(fmt.Sprintf("%x\x00", sha1.Sum(main)), entry{269, typeString, 0, 1})
	padding := make([]byte, 7) // from the digest's 41 bytes to a multiple of 8
	return slices.Concat(lead, signature, padding, main)
}

func TestReadEpoch(t *testing.T) {
	got, err := rpmfile.Read(bytes.NewReader(append(packageWithEpoch(), "payload"...)))
	require.NoError(t, err)
	require.Equal(t, "docs-7:1-2.noarch", got.NEVRA())

	_, err = rpmfile.Read(bytes.NewReader(bytes.Replace(packageWithEpoch(), []byte("docs"), []byte("dogs"), 1)))
	require.ErrorContains(t, err, "damaged")
}

func TestReadRefuses(t *testing.T) {
	good := fakes.BuildEmptyRPM("docs-csm", "1.5.12", "1", "noarch")
	const signature, main = leadSize, leadSize + introSize // offsets of the headers; the first is empty
	overwrite := func(offset int, value uint32) []byte {
		data := bytes.Clone(good)
		binary.BigEndian.PutUint32(data[offset:], value)
		return data
	}

	tests := map[string][]byte{
		"empty file":                  nil,
		"text":                        []byte(strings.Repeat("no rpm ", 100)),
		"only a lead":                 good[:leadSize],
		"truncated":                   good[:150],
		"huge header":                 overwrite(signature+12, 1<<31),
		"too many entries":            overwrite(signature+8, 1<<31),
		"header longer than the file": overwrite(main+12, 32<<20),
		"name outside the header":     overwrite(main+introSize+8, 1<<30),
		"no name":                     fakes.BuildEmptyRPM("", "1", "1", "noarch"),
		"name is an option":           fakes.BuildEmptyRPM("-e", "1", "1", "noarch"),
		"name is a path":              fakes.BuildEmptyRPM("../a", "1", "1", "noarch"),
		"newline in the version":      fakes.BuildEmptyRPM("a", "1\n2", "1", "noarch"),
		"space in the release":        fakes.BuildEmptyRPM("a", "1", "1 2", "noarch"),
		"no architecture":             fakes.BuildEmptyRPM("a", "1", "1", ""),
	}
	for name, data := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := rpmfile.Read(bytes.NewReader(data))
			require.ErrorContains(t, err, "not an RPM package")
		})
	}
}

// FuzzRead checks that the name of any accepted package is safe to use as a command argument.
func FuzzRead(f *testing.F) {
	f.Add(fakes.BuildEmptyRPM("docs-csm", "1.5.12", "1", "noarch"))
	f.Add(packageWithEpoch())
	f.Fuzz(func(t *testing.T, data []byte) {
		p, err := rpmfile.Read(bytes.NewReader(data))
		if err != nil {
			return
		}
		require.NotContains(t, p.NEVRA(), "\n")
		require.NotContains(t, p.NEVRA(), " ")
		require.False(t, strings.HasPrefix(p.Name, "-"))
	})
}

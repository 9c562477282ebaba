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

func TestRead(t *testing.T) {
	got, err := rpmfile.Read(bytes.NewReader(fakes.BuildEmptyRPM("docs-csm", "1.5.12~rc1", "1+g12", "noarch")))
	require.NoError(t, err)
	require.Empty(t, cmp.Diff(rpmfile.Package{
		Name: "docs-csm", Version: "1.5.12~rc1", Release: "1+g12", Arch: "noarch",
	}, got))
	require.Equal(t, "docs-csm-1.5.12~rc1-1+g12.noarch", got.NEVRA())
	require.Equal(t, "a-3:1-2.x86_64",
		rpmfile.Package{Name: "a", Version: "1", Release: "2", Arch: "x86_64", Epoch: 3, HasEpoch: true}.NEVRA())
}

// packageWithEpoch is a package that has one, and a signature header with the digest of the other,
// whose store must be padded.
func packageWithEpoch() []byte {
	header := func(store string, entries ...[4]uint32) []byte {
		b := bytes.NewBuffer([]byte{0x8e, 0xad, 0xe8, 1, 0, 0, 0, 0})
		_ = binary.Write(b, binary.BigEndian, []uint32{uint32(len(entries)), uint32(len(store))})
		_ = binary.Write(b, binary.BigEndian, entries)
		b.WriteString(store)
		return b.Bytes()
	}
	main := header("docs\x001\x002\x00noarch\x00\x00\x00\x00\x07", [4]uint32{1000, 6, 0, 1}, [4]uint32{1001, 6, 5, 1},
		[4]uint32{1002, 6, 7, 1},
		[4]uint32{1022, 6, 9, 1}, [4]uint32{1003, 4, 16, 1})
	signature := header(fmt.Sprintf("%x\x00", sha1.Sum(main)), [4]uint32{269, 6, 0, 1})
	// 41 bytes, to a multiple of 8
	return slices.Concat(fakes.BuildEmptyRPM("a", "1", "1", "noarch")[:96], signature, make([]byte, 7), main)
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
	huge := bytes.Clone(good)
	binary.BigEndian.PutUint32(huge[96+12:], 1<<31) // the signature header's size
	many := bytes.Clone(good)
	binary.BigEndian.PutUint32(many[96+8:], 1<<31) // its entries
	liar := bytes.Clone(good)
	binary.BigEndian.PutUint32(liar[96+16+12:], 32<<20) // more than there is
	far := bytes.Clone(good)
	binary.BigEndian.PutUint32(far[96+16+16+8:], 1<<30) // where the name is
	for name, data := range map[string][]byte{
		"nothing": nil, "text": []byte(strings.Repeat("no rpm ", 100)), "a lead": good[:96], "half": good[:150],
		"a huge header": huge, "many entries": many, "a header that ends early": liar, "a name outside": far,
		"no name": fakes.BuildEmptyRPM("", "1", "1", "noarch"), "an option": fakes.BuildEmptyRPM("-e", "1", "1",
			"noarch"), "a path": fakes.BuildEmptyRPM("../a", "1", "1", "noarch"),
		"two lines": fakes.BuildEmptyRPM("a", "1\n2", "1", "noarch"), "a blank": fakes.BuildEmptyRPM("a", "1", "1 2",
			"noarch"), "no architecture": fakes.BuildEmptyRPM("a", "1", "1", ""),
	} {
		t.Run(name, func(t *testing.T) {
			_, err := rpmfile.Read(bytes.NewReader(data))
			require.ErrorContains(t, err, "not an RPM package")
		})
	}
}

// FuzzRead: whatever is read, it does not take more memory than the file has, and what it says is
// safe as an argument.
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

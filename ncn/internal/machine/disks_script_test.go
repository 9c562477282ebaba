package machine

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Ubuntu 25.10 and 26.04 have uutils' dd, which up to 0.10 does not align its buffer, so that
// iflag=direct fails (uutils/coreutils issue 12085). They install GNU's dd as gnudd.
func TestHealthyDiskIsReadableOnUbuntu2604(t *testing.T) {
	root := t.TempDir()
	writeFilesUnderRoot(t, root, map[string]string{
		"/bin/lsblk":    "#!/bin/sh\necho /dev/example",
		"/bin/blockdev": "#!/bin/sh\necho 512 1048576",
		"/bin/blkid":    "#!/bin/sh\necho gpt",
		"/bin/dd":       "#!/bin/sh\ncase $* in *iflag=direct*) exit 1 ;; esac",
		"/bin/gnudd":    "#!/bin/sh\n",
		"/proc/mounts":  "",
	})

	listing := runScriptUnderRoot(t, root, "ncn.disks", "")

	require.Contains(t, listing, "signature /dev/example gpt")
}

func TestDisksScriptFindsContentWithoutASignature(t *testing.T) {
	tests := map[string]struct {
		dd        string
		isNonzero bool
	}{
		"blank":          {"head -c 1048576 /dev/zero", false},
		"last byte":      {"head -c 1048575 /dev/zero; echo", true},
		"the read fails": {"exit 1", true},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			writeFilesUnderRoot(t, root, map[string]string{
				"/bin/lsblk":    "#!/bin/sh\necho /dev/example",
				"/bin/blockdev": "#!/bin/sh\necho 512 1048576",
				"/bin/blkid":    "#!/bin/sh\nexit 2",
				"/bin/gnudd":    "#!/bin/sh\n[ $2 != of=/dev/null ] || exit 0\n" + tt.dd,
				"/proc/mounts":  "",
			})

			listing := runScriptUnderRoot(t, root, "ncn.disks", "")

			require.Equal(t, tt.isNonzero, strings.Contains(listing, "nonzero /dev/example\n"))
		})
	}
}

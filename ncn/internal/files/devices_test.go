package files

import (
	"archive/tar"
	"bufio"
	"bytes"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/tarfile"
)

// GNU tar 1.34 repeats the device instead, but the format allows such a link.
func TestHardLinkToASkippedDeviceIsSkipped(t *testing.T) {
	var devices deviceFilter

	require.True(t, devices.skip(&tar.Header{Typeflag: tar.TypeBlock, Name: "srv/sda", Devmajor: 8}))
	require.True(t, devices.skip(&tar.Header{Typeflag: tar.TypeLink, Name: "srv/disk", Linkname: "srv/sda"}))
	require.False(t, devices.skip(&tar.Header{Typeflag: tar.TypeLink, Name: "srv/copy", Linkname: "srv/file"}))
	require.False(t, devices.skip(&tar.Header{Typeflag: tar.TypeSymlink, Name: "link", Linkname: "srv/sda"}))
}

func TestNodeCannotSendDevicesForever(t *testing.T) {
	devices := deviceFilter{nameBytes: maxDeviceNameBytes}

	require.False(t, devices.skip(&tar.Header{Typeflag: tar.TypeBlock, Name: "srv/sda", Devmajor: 8}))
}

// The archive checks see only the repacked archive, which is always well-formed.
func TestRepackingDoesNotHideDamage(t *testing.T) {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	require.NoError(t, w.WriteHeader(&tar.Header{Name: "srv/table", Size: 4}))
	_, err := io.WriteString(w, "rows")
	require.NoError(t, err)
	require.NoError(t, w.Close())
	good := archive.String()

	tests := map[string]string{
		"text in the last file":     strings.Replace(good, "rows", "You have mail.rows", 1),
		"data after the end marker": good + good,
		"half of the end marker":    good[:len(good)-512],
	}

	for name, damaged := range tests {
		t.Run(name, func(t *testing.T) {
			err := Backup{}.repack(tarfile.NewWriter(io.Discard), strings.NewReader(damaged), new(deviceFilter))

			require.Error(t, err)
		})
	}
}

// tar.Reader reports no format for a POSIX header from GNU tar whose name is not ASCII.
func TestRepackingKeepsFractionalTimes(t *testing.T) {
	modified := time.Unix(100, 900_000_000)
	h := &tar.Header{Name: "srv/café", ModTime: modified, PAXRecords: map[string]string{"mtime": "100.9"}}
	var archive bytes.Buffer

	noContent := bufio.NewReader(strings.NewReader(""))
	require.NoError(t, Backup{}.copyEntry(tarfile.NewWriter(&archive), tarfile.Header{Header: h}, noContent))

	copied, err := tar.NewReader(&archive).Next()
	require.NoError(t, err)
	require.Equal(t, modified, copied.ModTime)
}

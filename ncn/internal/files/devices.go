package files

import (
	"archive/tar"
	"maps"
	"path"
	"slices"
)

// maxDeviceNameBytes keeps a node from exhausting the controller's memory. Further devices are not
// skipped, so the archive checks refuse them.
const maxDeviceNameBytes = 4 << 20

// deviceFilter selects the device nodes that a backup skips, such as Docker's
// volumes/backingFsBlockDev. They hold no data, and a restore would refuse them.
type deviceFilter struct {
	skipped   map[string]bool // by absolute path
	nameBytes int
}

// skip reports whether to leave out the next entry of an archive, and records it if so. It never
// skips an overlay whiteout, because a layer that is restored without it would bring a deleted file
// back (Linux, Documentation/filesystems/overlayfs.rst).
func (f *deviceFilter) skip(h *tar.Header) bool {
	isDevice := h.Typeflag == tar.TypeChar || h.Typeflag == tar.TypeBlock
	isWhiteout := h.Typeflag == tar.TypeChar && h.Devmajor == 0 && h.Devminor == 0
	isLinkToSkipped := h.Typeflag == tar.TypeLink && f.skipped[path.Join("/", h.Linkname)]
	if !isDevice && !isLinkToSkipped {
		return false
	}
	if isWhiteout || f.nameBytes >= maxDeviceNameBytes {
		return false
	}

	if f.skipped == nil {
		f.skipped = map[string]bool{}
	}
	f.skipped[path.Join("/", h.Name)] = true
	f.nameBytes += len("/") + len(h.Name)
	return true
}

func (f *deviceFilter) listSkipped() []string { return slices.Sorted(maps.Keys(f.skipped)) }

// Package boot sets what a node boots, restarts the node, and verifies the boot: parameters in BSS,
// the BMC, the gate "can return" (I16), and the host key of a new installation.
package boot

import (
	"cmp"
	"path"
	"strings"

	"github.com/ncnkit/lifecycle/bss"
)

// How a storage node is reinstalled depends on the next image. Images of CSM 1.2 create the
// system's arrays again if they find no partition table. Later images need the arrays, and reset
// the system's overlay if a kernel parameter is set.
const (
	OldImages = "ncn-images/"  // CSM 1.2
	NewImages = "boot-images/" // CSM 1.3 and later
)

const (
	resetOverlay = "rd.live.overlay.reset"
	liveDir      = "rd.live.dir"
)

// ImageFromCmdline returns the image on a kernel command line.
func ImageFromCmdline(params string) string {
	server, _ := bss.ParseParams(params).Get("metal.server")
	return ImagePathFromURL(server)
}

// ImagePathFromURL returns a metal.server without scheme, host and signature.
func ImagePathFromURL(server string) string {
	_, rest, found := strings.Cut(server, "://")
	if !found {
		return server
	}
	rest, _, _ = strings.Cut(rest, "?")
	if strings.HasPrefix(server, "s3://") {
		return rest
	}
	_, path, _ := strings.Cut(rest, "/")
	return path
}

// ResetsOverlay reports whether rd.live.overlay.reset is true, by the rules of dracut's getargbool.
func ResetsOverlay(params string) bool {
	value, set := bss.ParseParams(params).Get(resetOverlay)
	return set && value != "0" && value != "no" && value != "off"
}

// LiveDirFromCmdline returns the directory of the image and its overlay, with the default of
// dracut.
func LiveDirFromCmdline(params string) string {
	dir, _ := bss.ParseParams(params).Get(liveDir)
	return cmp.Or(dir, "LiveOS")
}

// HasOverlayResetParam reports whether rd.live.overlay.reset is present, with any value.
func HasOverlayResetParam(params string) bool { return bss.ParseParams(params).Has(resetOverlay) }

// ParseImage parses a path that [ImageFromCmdline] returns. The result is nil if the path
// names no image.
func ParseImage(root string) *bss.Image {
	dir, version := path.Split(strings.TrimSuffix(strings.TrimSuffix(root, "/"), "/rootfs"))
	if image := (bss.Image{Path: strings.TrimSuffix(dir, "/"), Version: version}); image.Check() == nil {
		return &image
	}
	return nil
}

package machine

import "strings"

// Image is ncn.ImageRef, which the packages beneath ncn cannot import.
type Image struct {
	Path    string `json:"path"`
	Version string `json:"version"`
}

// String returns "PATH/VERSION", or "" for the zero Image.
func (i Image) String() string { return strings.TrimSuffix(i.Path+"/"+i.Version, "/") }

// OrNil returns nil for an image that no request could name.
func (i Image) OrNil() *Image {
	if i.Version == "" {
		return nil
	}
	return &i
}

// Booted is what the kernel command line of a running system tells, or else its stamp.
type Booted struct {
	FromNetwork bool
	Image       Image
	System      string // the place of the installation on the node's disks
	Installs    bool   // the boot was armed
}

package machine

import "strings"

// Image mirrors ncn.ImageRef, which the packages below ncn cannot import.
type Image struct {
	Path    string `json:"path"`
	Version string `json:"version"`
}

// String returns "PATH/VERSION", or "" for the zero Image.
func (i Image) String() string { return strings.TrimSuffix(i.Path+"/"+i.Version, "/") }

// OrNil returns nil if the image has no version, because a request could not specify it.
func (i Image) OrNil() *Image {
	if i.Version == "" {
		return nil
	}
	return &i
}

// Booted describes how the running system was booted, according to its kernel command line or,
// failing that, its stamp.
type Booted struct {
	FromNetwork bool
	Image       Image
	System      string // the installation's location on the node's disks
	Installs    bool   // the boot was armed, that is, set to reinstall the node
}

// Package rpmfile reads the headers of rpm packages, including name and version. The package never
// reads the payload, and treats all input as untrusted (rpm.org, "RPM V4 Package format").
package rpmfile

import (
	"fmt"
	"io"
	"regexp"
)

// Package identifies an rpm package.
type Package struct {
	Name, Version, Release, Arch string
	Epoch                        uint32
	HasEpoch                     bool
}

// NEVRA returns name, epoch, version, release and architecture as `rpm -q --queryformat '%{NEVRA}'`
// prints them.
func (p Package) NEVRA() string {
	epoch := ""
	if p.HasEpoch {
		epoch = fmt.Sprintf("%d:", p.Epoch)
	}
	return p.Name + "-" + epoch + p.Version + "-" + p.Release + "." + p.Arch
}

const (
	maxHeader = 64 << 20 // bytes; a header holds the name of every file

	tagName    = 1000
	tagVersion = 1001
	tagRelease = 1002
	tagEpoch   = 1003
	tagArch    = 1022
)

// namePattern matches the names that rpm permits, except those that could be an option or a path.
var namePattern = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9._+~^-]{0,199}$`)

// Read reads the headers at the beginning of a package.
func Read(r io.Reader) (Package, error) {
	h, err := ReadHeader(r, maxHeader)
	if err != nil {
		return Package{}, err
	}

	var p Package
	required := map[uint32]*string{tagName: &p.Name, tagVersion: &p.Version, tagRelease: &p.Release, tagArch: &p.Arch}
	for tag, part := range required {
		text, err := h.Strings(tag, 1)
		if err != nil || !namePattern.MatchString(text[0]) {
			return Package{}, fmt.Errorf("%w: its name, version, release or architecture is missing or invalid",
				errNoPackage)
		}
		*part = text[0]
	}

	if epoch, err := h.Uints(tagEpoch, 1); err == nil {
		p.Epoch, p.HasEpoch = uint32(epoch[0]), true
	}
	return p, nil
}

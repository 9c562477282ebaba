package lab

import (
	"strings"

	"github.com/ncnkit/lifecycle"
)

// Replacement is a part of a machine that a technician replaces.
type Replacement struct {
	Node string `json:"node"`
	Part string `json:"part"` // "board", or "disks" while the machine is off; OSD disks stay
}

// BrokenImage is a boot image that installs and never comes up.
type BrokenImage struct {
	Image string `json:"image"` // path in S3, such as "boot-images/IMAGE_ID"
}

func (l *Lab) replaceBoardOrDisks(r Replacement) error {
	m := l.cluster.Machine(r.Node)
	switch {
	case m == nil:
		return lifecycle.Invalid.Errorf("%q is no node of this lab", r.Node)
	case r.Part == "board":
		m.ReplaceBoard()
		return nil
	case r.Part == "disks":
		return m.ReplaceDisks()
	}
	return lifecycle.Invalid.Errorf(`the part %q is unknown: want "board" or "disks"`, r.Part)
}

func (l *Lab) makeImageUnbootable(b BrokenImage) error {
	if !strings.HasPrefix(b.Image, "ncn-images/") && !strings.HasPrefix(b.Image, "boot-images/") {
		return lifecycle.Invalid.Errorf("the image %q is no path below ncn-images or boot-images", b.Image)
	}
	l.cluster.BreakBootImage(b.Image)
	return nil
}

package netboot

import (
	"embed"
	"io/fs"

	"github.com/ncnkit/lifecycle"
)

//go:embed guard.sh
var guardScript string

//go:embed templates
var templates embed.FS

// Templates returns the files for a new boot directory. installer is "fai" (image debian/VERSION)
// or "kickstart" (image el/VERSION). The comment at the top of the boot script,
// kickstarts/*.ipxe.tmpl, lists the files that the site must add.
func Templates(installer string) (fs.FS, error) {
	if installer != "fai" && installer != "kickstart" {
		return nil, lifecycle.Invalid.Errorf("there are no templates for the installer %q: use fai or kickstart",
			installer)
	}
	return fs.Sub(templates, "templates/"+installer)
}

package main

import (
	"errors"
	"io/fs"
	"os"

	"github.com/ncnkit/lifecycle"
)

const (
	siteVariable = "NCNCTL_SITE"
	localSite    = "site.yaml"
)

// systemSite is a variable so that tests do not depend on the machine.
var systemSite = "/etc/ncnctl/site.yaml"

// findSiteFile returns the file that --site or NCNCTL_SITE names, or else the first default that
// exists. A file that cannot be read is never passed over, because the next one may describe
// another cluster.
func (a *app) findSiteFile() (string, error) {
	if a.Site != "" {
		return a.Site, nil
	}
	for _, path := range []string{localSite, systemSite} {
		if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
			return path, nil
		}
	}
	return "", lifecycle.Invalid.Errorf("neither ./%s nor %s exists; name the site file with --site or %s",
		localSite, systemSite, siteVariable)
}

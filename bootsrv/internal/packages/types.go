// Package packages selects the best rpm, deb or tar file for a package name, and limits the
// conversions of rpms to tars.
package packages

import (
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/nodekey"
)

// The package types, which are also the names of the directories below clientpkgs.
const (
	RPM = "rpm"
	Deb = "deb"
	Tar = "tar"
)

// DefaultArch is the architecture of a client that names none.
const DefaultArch = "x86_64"

// ParseType returns the package type that the client asked for, or else the one of the file name's
// extension. Default: rpm.
func ParseType(requested, name string) (string, error) {
	switch requested = strings.ToLower(requested); requested {
	case RPM, Deb:
		return requested, nil
	case Tar, "tgz", "tar.gz":
		return Tar, nil
	case "":
		for _, typ := range []string{Deb, Tar} {
			if _, _, ok := cutExtension(typ, name); ok {
				return typ, nil
			}
		}
		return RPM, nil
	}
	return "", lifecycle.Invalid.Errorf("the package type must be one of rpm, deb, tar, tgz, tar.gz")
}

// ParseArch returns the rpm name of the architecture that the client asked for. Default: x86_64.
func ParseArch(requested string) (string, error) {
	if requested == "" {
		return DefaultArch, nil
	}
	if arch, ok := nodekey.NormalizeArch(requested); ok {
		return arch, nil
	}
	return "", lifecycle.Invalid.Errorf("the architecture must be one of x86_64, amd64, aarch64, arm64")
}

// ContentType returns the Content-Type for the file name of a package.
func ContentType(name string) string {
	switch {
	case strings.HasSuffix(name, ".rpm"):
		return "application/x-rpm"
	case strings.HasSuffix(name, ".deb"):
		return "application/vnd.debian.binary-package"
	case strings.HasSuffix(name, ".tar.gz"), strings.HasSuffix(name, ".tgz"):
		return "application/gzip"
	case strings.HasSuffix(name, ".tar"):
		return "application/x-tar"
	}
	return "application/octet-stream"
}

func fileExtensions(typ string) []string {
	if typ == Tar {
		return []string{".tar.gz", ".tgz", ".tar"}
	}
	return []string{"." + typ}
}

// cutExtension removes the extension of a package type from a file's name.
func cutExtension(typ, file string) (stem string, rank int, ok bool) {
	for i, ext := range fileExtensions(typ) {
		if stem, ok = strings.CutSuffix(file, ext); ok && stem != "" {
			return stem, i, true
		}
	}
	return "", 0, false
}

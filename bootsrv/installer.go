package bootsrv

import (
	"context"
	_ "embed" // the scripts
	"net/url"
	"regexp"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/installer"
	"github.com/ncnkit/lifecycle/bootsrv/internal/packages"
)

// defaultPackage is the default of Config.Packages.
const defaultPackage = "clusterware-node"

// handleInstaller responds to GET /install/client/installer. Without parameters, the response is a
// script that detects the machine's CPU and system, and requests the installer again with them.
// With parameters, the response is the best matching installer. The header X-Installer-Match names
// the match.
func (s *Server) handleInstaller(ctx context.Context, r *request) (*reply, error) {
	base, err := s.resolveBaseURL(r)
	if err != nil {
		return nil, err
	}
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return nil, lifecycle.Invalid.Errorf("malformed query: it must be of the form cpu=...&os=...&pkg=...")
	}

	if query.Get("cpu")+query.Get("os")+query.Get("pkg") == "" {
		script := installer.PlatformDetectionScript(base)
		return &reply{contentType: scriptContentType, body: newCachedBody(script), note: "detects"}, nil
	}

	target, err := installer.ParseTarget(query)
	if err != nil {
		return nil, err
	}
	target.PackageType, err = s.choosePackageType(ctx, target)
	if err != nil {
		return nil, asUnavailableUnlessNotFound(err)
	}

	script := installer.InstallScript(base, target, s.cfg.Packages)
	return &reply{
		contentType: scriptContentType, body: newCachedBody(script), note: target.String(),
		header: [][2]string{{"X-Installer-Match", target.String()}},
	}, nil
}

var packageName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._+-]*$`)

// choosePackageType returns the package type of the installer for target. It tries the requested
// type, the system's native type and tar, and returns the first that the system supports and for
// which all packages exist. If there is none, the result is the requested type if that is native,
// and otherwise tar; the script then reports the missing packages.
func (s *Server) choosePackageType(ctx context.Context, target installer.Target) (string, error) {
	var usable []string
	for _, typ := range []string{target.PackageType, target.NativePackageType(), packages.Tar} {
		isSupported := typ == packages.Tar || typ == target.NativePackageType()
		if isSupported && !slices.Contains(usable, typ) {
			usable = append(usable, typ)
		}
	}

	for _, typ := range usable {
		has, err := s.hasAllClientPackages(ctx, typ, target.CPU)
		if err != nil {
			return "", err
		}
		if has {
			return typ, nil
		}
	}

	if target.PackageType != target.NativePackageType() {
		return packages.Tar, nil
	}
	return target.PackageType, nil
}

// hasAllClientPackages reports whether all packages can be downloaded. A missing tar counts if it
// can be converted from an rpm.
func (s *Server) hasAllClientPackages(ctx context.Context, typ, arch string) (bool, error) {
	if s.cfg.Content == nil {
		return false, nil
	}

	for _, name := range s.cfg.Packages {
		_, err := s.findPackageFileName(ctx, typ, arch, name)
		if lifecycle.KindOf(err) == lifecycle.NotFound && typ == packages.Tar && s.canConvertRPM() {
			_, err = s.findPackageFileName(ctx, packages.RPM, arch, name)
		}
		if lifecycle.KindOf(err) == lifecycle.NotFound {
			return false, nil
		}
		if err != nil {
			return false, err
		}
	}
	return true, nil
}

package bootsrv

import (
	"context"
	_ "embed" // the scripts
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// defaultPackage is the default of Config.Packages.
const defaultPackage = "clusterware-node"

//go:embed scripts/common.sh
var commonScript string

//go:embed scripts/detect.sh
var detectScript string

//go:embed scripts/install.sh
var installScript string

// handleInstaller answers GET /install/client/installer. Without parameters, the answer is a script that detects the machine's CPU
// and system, and requests the installer again with them. With parameters, the answer is the best matching installer. The
// header X-Installer-Match names the match.
func (s *Server) handleInstaller(ctx context.Context, r *request) (*reply, error) {
	base, err := s.resolveBaseURL(r)
	if err != nil {
		return nil, err
	}
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return nil, lifecycle.Errorf(lifecycle.Invalid, "", "", "malformed query: use the form cpu=...&os=...&pkg=...")
	}
	if query.Get("cpu")+query.Get("os")+query.Get("pkg") == "" {
		script := buildScript(commonScript+"\n"+detectScript, "base", base)
		return &reply{contentType: scriptContentType, body: newCachedBody(script), note: "detects"}, nil
	}
	m, err := parseInstallTarget(query)
	if err != nil {
		return nil, err
	}
	if m.pkg, err = s.choosePackageType(ctx, m); err != nil {
		return nil, asUnavailable(err)
	}
	script := buildScript(commonScript+"\n"+installScript,
		"base", base, "cpu", m.cpu, "os", m.os, "pkg", m.pkg, "packages", strings.Join(s.cfg.Packages, " "))
	return &reply{
		contentType: scriptContentType, body: newCachedBody(script), note: m.String(),
		header: [][2]string{{"X-Installer-Match", m.String()}},
	}, nil
}

// buildScript returns a script that starts by setting variables. Each value is quoted as one word.
func buildScript(text string, variables ...string) []byte {
	script := []byte("#!/bin/sh\nset -eu\n")
	for i := 0; i+1 < len(variables); i += 2 {
		script = append(script, variables[i]+"="+quoteShell(variables[i+1])+"\n"...)
	}
	return append(append(script, '\n'), text...)
}

var packageName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._+-]*$`)

// installTarget is the CPU, system and package type of an installer.
type installTarget struct{ cpu, os, pkg string }

// String returns m in the form of the request's parameters.
func (m installTarget) String() string { return "cpu=" + m.cpu + " os=" + m.os + " pkg=" + m.pkg }

// parseInstallTarget parses the parameters cpu, os and pkg, and derives missing ones from the others.
func parseInstallTarget(query url.Values) (m installTarget, err error) {
	if m.cpu, err = parsePackageArch(query.Get("cpu")); err != nil {
		return m, err
	}
	if m.os, err = parseOS(query.Get("os")); err != nil {
		return m, err
	}
	if asked := query.Get("pkg"); asked != "" {
		if m.pkg, err = parsePackageType(asked, ""); err != nil {
			return m, err
		}
	}
	switch {
	case m.os == "" && m.pkg == typeDeb:
		m.os = "debian"
	case m.os == "":
		m.os = "rhel"
	}
	if m.pkg == "" {
		m.pkg = m.nativePackageType()
	}
	return m, nil
}

// parseOS returns a system's name without the version: rhel for rhel8.
func parseOS(asked string) (string, error) {
	name := strings.TrimRight(asked, "0123456789.")
	if asked == "" || slices.Contains([]string{"rhel", "debian", "cumulus", "sonic"}, name) {
		return name, nil
	}
	return "", lifecycle.Errorf(lifecycle.Invalid, "", "", "the os must be one of rhel, debian, cumulus, sonic, with or without a version")
}

// nativePackageType returns the package type of the machine's system.
func (m installTarget) nativePackageType() string {
	if m.os == "rhel" {
		return typeRPM
	}
	return typeDeb
}

// choosePackageType returns the package type of the installer for m. choosePackageType tries the requested type, the system's own type and tar,
// and returns the first that the system supports and for which all packages exist. If the packages exist for none, choosePackageType
// returns the requested type if it is the system's own, and else tar; the script then reports the missing packages.
func (s *Server) choosePackageType(ctx context.Context, m installTarget) (string, error) {
	var usable []string
	for _, typ := range []string{m.pkg, m.nativePackageType(), typeTar} {
		if (typ == typeTar || typ == m.nativePackageType()) && !slices.Contains(usable, typ) {
			usable = append(usable, typ)
		}
	}
	for _, typ := range usable {
		has, err := s.hasPackages(ctx, typ, m.cpu)
		if err != nil {
			return "", err
		}
		if has {
			return typ, nil
		}
	}
	if m.pkg != m.nativePackageType() {
		return typeTar, nil
	}
	return m.pkg, nil
}

// hasPackages reports whether all packages can be downloaded. A missing tar counts if it can be converted from an rpm.
func (s *Server) hasPackages(ctx context.Context, typ, arch string) (bool, error) {
	if s.cfg.Content == nil {
		return false, nil
	}
	for _, name := range s.cfg.Packages {
		_, err := s.findPackage(ctx, typ, arch, name)
		if lifecycle.KindOf(err) == lifecycle.NotFound && typ == typeTar && s.canConvertRPM() {
			_, err = s.findPackage(ctx, typeRPM, arch, name)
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

// Package installer builds the shell scripts that install the client packages on a node.
package installer

import (
	_ "embed" // the scripts
	"net/url"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/packages"
	"github.com/ncnkit/lifecycle/bootsrv/internal/render"
)

//go:embed scripts/common.sh
var commonScript string

//go:embed scripts/detect.sh
var detectScript string

//go:embed scripts/install.sh
var installScript string

// PlatformDetectionScript returns a script that detects the machine's CPU and system, and requests
// the installer for them from the server at the URL base.
func PlatformDetectionScript(base string) []byte {
	return BuildScriptWithVariables(commonScript+"\n"+detectScript, "base", base)
}

// InstallScript returns a script that downloads the named packages from the server at the URL base,
// and installs them.
func InstallScript(base string, target Target, names []string) []byte {
	return BuildScriptWithVariables(commonScript+"\n"+installScript,
		"base", base, "cpu", target.CPU, "os", target.OS, "pkg", target.PackageType,
		"packages", strings.Join(names, " "))
}

// BuildScriptWithVariables returns a script that starts by setting variables, which are given as
// pairs of name and value. Each value is quoted as one word.
func BuildScriptWithVariables(text string, variables ...string) []byte {
	script := []byte("#!/bin/sh\nset -eu\n")
	for i := 0; i+1 < len(variables); i += 2 {
		script = append(script, variables[i]+"="+render.QuoteShell(variables[i+1])+"\n"...)
	}
	return append(append(script, '\n'), text...)
}

// Target is the CPU, system and package type of an installer.
type Target struct{ CPU, OS, PackageType string }

// ParseTarget parses the parameters cpu, os and pkg, and derives missing ones from the others.
func ParseTarget(query url.Values) (target Target, err error) {
	target.CPU, err = packages.ParseArch(query.Get("cpu"))
	if err != nil {
		return target, err
	}
	target.OS, err = parseOS(query.Get("os"))
	if err != nil {
		return target, err
	}
	if requested := query.Get("pkg"); requested != "" {
		target.PackageType, err = packages.ParseType(requested, "")
		if err != nil {
			return target, err
		}
	}

	switch {
	case target.OS == "" && target.PackageType == packages.Deb:
		target.OS = "debian"
	case target.OS == "":
		target.OS = "rhel"
	}
	if target.PackageType == "" {
		target.PackageType = target.NativePackageType()
	}
	return target, nil
}

// parseOS returns a system's name without the version: rhel for rhel8.
func parseOS(requested string) (string, error) {
	name := strings.TrimRight(requested, "0123456789.")
	if requested == "" || slices.Contains([]string{"rhel", "debian", "cumulus", "sonic"}, name) {
		return name, nil
	}
	return "", lifecycle.Invalid.Errorf("the os must be one of rhel, debian, cumulus, sonic, with or without a version")
}

// String returns t in the form of the request's parameters.
func (t Target) String() string { return "cpu=" + t.CPU + " os=" + t.OS + " pkg=" + t.PackageType }

// NativePackageType returns the package type of the machine's system.
func (t Target) NativePackageType() string {
	if t.OS == "rhel" {
		return packages.RPM
	}
	return packages.Deb
}

package packages

import (
	"cmp"
	"slices"
	"strings"
)

// packageFile is a parsed file name of a package.
type packageFile struct {
	file, stem       string // stem: without extension and architecture
	name             string // empty for a tar, whose name has no fixed form
	version, release string // release is that of an rpm
	arch             string
	rank             int // priority of the file's extension; 0 is preferred
}

// SelectBestFile returns the best file for name, or "". The result does not depend on the order of
// names.
func SelectBestFile(names []string, typ, arch, name string) string {
	if name == "" {
		return ""
	}
	for _, ext := range fileExtensions(typ) {
		if slices.Contains(names, name+ext) {
			return name + ext
		}
	}

	var best *packageFile
	for _, file := range names {
		p := parsePackageFileName(typ, file)
		if p == nil || !p.supportsArch(arch) || !p.matchesName(name) {
			continue
		}
		if best == nil || p.comparePreference(best, arch) > 0 {
			best = p
		}
	}
	if best == nil {
		return ""
	}
	return best.file
}

// parsePackageFileName parses name-version-release.arch.rpm, name_version_arch.deb, and a tar's
// <stem>[.-_]<arch>. It returns nil for other names.
func parsePackageFileName(typ, file string) *packageFile {
	stem, rank, ok := cutExtension(typ, file)
	if !ok {
		return nil
	}

	p := &packageFile{file: file, stem: stem, rank: rank}
	switch typ {
	case RPM:
		p.stem, p.arch, ok = cutLast(stem, ".")
		rest, release, hasRelease := cutLast(p.stem, "-")
		name, version, hasVersion := cutLast(rest, "-")
		if !ok || !hasRelease || !hasVersion {
			return nil
		}
		p.name, p.version, p.release = name, version, release
	case Deb:
		p.stem, p.arch, ok = cutLast(stem, "_")
		name, version, hasVersion := strings.Cut(p.stem, "_")
		if !ok || !hasVersion {
			return nil
		}
		p.name, p.version = name, strings.ReplaceAll(version, "%3a", ":")
	case Tar:
		p.stem, p.arch = cutArch(stem)
	}
	return p
}

func cutLast(s, sep string) (before, after string, ok bool) {
	i := strings.LastIndex(s, sep)
	if i <= 0 || i == len(s)-len(sep) {
		return s, "", false
	}
	return s[:i], s[i+len(sep):], true
}

// archSuffixes are the architectures that can end the name of a tar.
var archSuffixes = []string{
	"x86_64", "amd64", "aarch64", "arm64", "noarch", "all", "i386", "i486", "i586", "i686", "armhf", "armel",
	"armv7hl", "ppc64le", "ppc64el", "riscv64", "s390x", "src",
}

// cutArch removes the architecture from a tar's name, if there is one.
func cutArch(stem string) (rest, arch string) {
	for _, arch := range archSuffixes {
		rest, ok := strings.CutSuffix(stem, arch)
		if ok && len(rest) > 1 && strings.ContainsAny(rest[len(rest)-1:], ".-_") {
			return rest[:len(rest)-1], arch
		}
	}
	return stem, ""
}

// supportsArch reports whether a package runs on arch, an rpm name.
func (p *packageFile) supportsArch(arch string) bool {
	switch p.arch {
	case "", "noarch", "all":
		return true
	}
	own, err := ParseArch(p.arch)
	return err == nil && own == arch
}

// matchesName reports whether name is the package's name, with or without the version. For a tar,
// it also sets the version, because only name shows where the version begins.
func (p *packageFile) matchesName(name string) bool {
	if name == p.stem {
		return true
	}
	if p.name != "" {
		isNameWithVersion := p.release != "" && name == p.name+"-"+p.version
		return name == p.name || isNameWithVersion
	}

	rest, ok := strings.CutPrefix(p.stem, name)
	if !ok || len(rest) < 2 {
		return false
	}
	if rest[0] != '-' && rest[0] != '_' {
		return false
	}

	version := rest[1:]
	number := strings.TrimPrefix(version, "v")
	if number == "" || !isDigit(rune(number[0])) || strings.Count(version, "-") > 1 {
		return false // another package with a longer name
	}
	p.version, p.release, _ = strings.Cut(version, "-")
	return true
}

// comparePreference returns a positive number if p is better than q: newer, or as new and made for
// arch.
func (p *packageFile) comparePreference(q *packageFile, arch string) int {
	archRank := func(p *packageFile) int {
		if a, err := ParseArch(p.arch); err == nil && p.arch != "" && a == arch {
			return 1
		}
		return 0
	}

	epochP, versionP := cutEpoch(p.version)
	epochQ, versionQ := cutEpoch(q.version)
	return cmp.Or(
		compareVersions(epochP, epochQ),
		compareVersions(versionP, versionQ),
		compareVersions(p.release, q.release),
		cmp.Compare(archRank(p), archRank(q)),
		cmp.Compare(q.rank, p.rank),
		cmp.Compare(p.file, q.file),
	)
}

func cutEpoch(version string) (epoch, rest string) {
	if epoch, rest, ok := strings.Cut(version, ":"); ok {
		return epoch, rest
	}
	return "0", version
}

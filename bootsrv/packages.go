package bootsrv

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/cache"
	"github.com/ncnkit/lifecycle/internal/guard"
)

// The package types, which are also the names of the directories below clientpkgs.
const (
	typeRPM = "rpm"
	typeDeb = "deb"
	typeTar = "tar"
)

// The architectures, as rpm names them.
const (
	archX86 = "x86_64"
)

// parsePackageType returns the package type that the client asked for, or else the one of the file name's ending. Default: rpm.
func parsePackageType(asked, name string) (string, error) {
	switch asked {
	case typeRPM, typeDeb:
		return asked, nil
	case typeTar, "tgz", "tar.gz":
		return typeTar, nil
	case "":
		for _, typ := range []string{typeDeb, typeTar} {
			if _, _, ok := cutExtension(typ, name); ok {
				return typ, nil
			}
		}
		return typeRPM, nil
	}
	return "", lifecycle.Errorf(lifecycle.Invalid, "", "", "the package type must be one of rpm, deb, tar, tgz, tar.gz")
}

// parsePackageArch returns the rpm name of the architecture that the client asked for. Default: x86_64.
func parsePackageArch(asked string) (string, error) {
	if asked == "" {
		return archX86, nil
	}
	if arch, ok := normalizeArch(asked); ok {
		return arch, nil
	}
	return "", lifecycle.Errorf(lifecycle.Invalid, "", "", "the architecture must be one of x86_64, amd64, aarch64, arm64")
}

// handleDownload answers a request for a client package.
func (s *Server) handleDownload(ctx context.Context, r *request) (*reply, error) {
	typ, err := parsePackageType(r.pkgType, r.name)
	if err != nil {
		return nil, err
	}
	arch, err := parsePackageArch(r.pkgArch)
	if err != nil {
		return nil, err
	}
	name, file, err := s.openPackage(ctx, typ, arch, r.name)
	if err != nil {
		return nil, asUnavailable(err)
	}
	rep := &reply{contentType: packageContentType(name), file: file, note: "as " + name}
	if strings.IndexFunc(name, func(c rune) bool { return !isTokenRune(c) || c == '/' }) < 0 {
		rep.header = append(rep.header, [2]string{"Content-Disposition", `attachment; filename="` + name + `"`})
	}
	return rep, nil
}

func packageContentType(name string) string {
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

// openPackage opens the package for name: the file of that name, else the file of that name plus the type's ending, else the
// newest package of that name and architecture. A missing tar is converted from an rpm.
func (s *Server) openPackage(ctx context.Context, typ, arch, name string) (string, *File, error) {
	if s.cfg.Content == nil {
		return "", nil, packageNotFoundError(typ, arch, name)
	}
	file, err := s.openStableFile(ctx, packageDir(typ)+name)
	if err == nil || !errors.Is(err, lifecycle.NotFound) {
		return name, file, err
	}
	found, err := s.findPackage(ctx, typ, arch, name)
	if errors.Is(err, lifecycle.NotFound) && typ == typeTar {
		found, err = s.convertToTar(ctx, arch, name)
	}
	if err != nil {
		return "", nil, err
	}
	file, err = s.openStableFile(ctx, packageDir(typ)+found)
	return found, file, err
}

func packageDir(typ string) string { return "clientpkgs/" + typ + "/" }

func packageNotFoundError(typ, arch, name string) error {
	return lifecycle.Errorf(lifecycle.NotFound, "", "", "there is no %s package %s for %s: put it into clientpkgs/%s", typ, name, arch, typ)
}

// findPackage returns the file name of a package in the listing of its directory.
func (s *Server) findPackage(ctx context.Context, typ, arch, name string) (string, error) {
	names, err := s.listCached(ctx, "clientpkgs/"+typ)
	if err != nil {
		return "", err
	}
	if found := selectPackage(names, typ, arch, name); found != "" {
		return found, nil
	}
	return "", packageNotFoundError(typ, arch, name)
}

// cachedListing has the file names in a directory at a time.
type cachedListing struct {
	names []string
	at    time.Time
}

// listCached returns a listing that is at most a second old. Concurrent calls share one request to the Content.
func (s *Server) listCached(ctx context.Context, dir string) ([]string, error) {
	key := cacheKey{kind: listingKind, name: dir}
	if have, _ := s.cache.Get(key).(*cachedListing); have != nil && time.Since(have.at) < listingTTL {
		return have.names, nil
	}
	ctx, cancel := context.WithTimeout(ctx, openTimeout) // List may be stuck in a system call
	defer cancel()
	value, err := s.flights.Do(ctx, key, func(ctx context.Context) (any, error) {
		ctx, cancel := context.WithTimeout(ctx, openTimeout)
		defer cancel()
		names, err := s.cfg.Content.List(ctx, dir)
		if err == nil {
			s.cache.Put(key, &cachedListing{names, time.Now()}, int64(64*len(names)))
		}
		return names, err
	})
	names, _ := value.([]string)
	return names, err
}

// convertToTar converts the rpm for name, and returns the name of the new tar. The tar is stored, so each rpm is converted once.
func (s *Server) convertToTar(ctx context.Context, arch, name string) (string, error) {
	if !s.canConvertRPM() {
		return "", lifecycle.NotFound.Errorf("there is no tar package %s for %s, and this server converts no rpms: "+
			"put it into clientpkgs/tar, or enable the conversion", name, arch)
	}
	keeper, _ := s.cfg.Content.(Keeper)
	for _, ending := range []string{".tar.gz", ".tgz", ".tar"} {
		name = strings.TrimSuffix(name, ending)
	}
	rpm, err := s.findPackage(ctx, typeRPM, arch, strings.TrimSuffix(name, ".rpm"))
	if err != nil {
		return "", err
	}
	tar := strings.TrimSuffix(rpm, ".rpm") + ".tar.gz"
	return tar, s.conversions.convertOnce(ctx, tar, func(ctx context.Context) error {
		in, err := s.openStableFile(ctx, packageDir(typeRPM)+rpm)
		if err != nil {
			return err
		}
		defer in.Body.Close()
		err = keeper.Keep(ctx, packageDir(typeTar)+tar, func(out io.Writer) error {
			return s.cfg.Converter.Convert(ctx, in.Body, out)
		})
		if err != nil {
			s.log.Error("converting an rpm to a tar failed", "rpm", rpm, "error", err)
		}
		return err
	})
}

// canConvertRPM reports whether this server can convert rpms into tars.
func (s *Server) canConvertRPM() bool {
	_, keeps := s.cfg.Content.(Keeper)
	return keeps && s.cfg.Converter != nil
}

// packageFile is a parsed file name of a package.
type packageFile struct {
	file, stem       string // stem: without ending and architecture
	name             string // empty for a tar, whose name has no fixed form
	version, release string // release is that of an rpm
	arch             string
	rank             int // of the file's ending; 0 is preferred
}

// selectPackage returns the best file for name, or "". The result does not depend on the order of names.
func selectPackage(names []string, typ, arch, name string) string {
	if name == "" {
		return ""
	}
	for _, ending := range fileExtensions(typ) {
		if slices.Contains(names, name+ending) {
			return name + ending
		}
	}
	var best *packageFile
	for _, file := range names {
		p := parsePackage(typ, file)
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

func fileExtensions(typ string) []string {
	if typ == typeTar {
		return []string{".tar.gz", ".tgz", ".tar"}
	}
	return []string{"." + typ}
}

// cutExtension removes the ending of a package type from a file's name.
func cutExtension(typ, file string) (stem string, rank int, ok bool) {
	for i, ending := range fileExtensions(typ) {
		if stem, ok = strings.CutSuffix(file, ending); ok && stem != "" {
			return stem, i, true
		}
	}
	return "", 0, false
}

// parsePackage parses name-version-release.arch.rpm, name_version_arch.deb, and a tar's <stem>[.-_]<arch>. parsePackage returns
// nil for other names.
func parsePackage(typ, file string) *packageFile {
	stem, rank, ok := cutExtension(typ, file)
	if !ok {
		return nil
	}
	p := &packageFile{file: file, stem: stem, rank: rank}
	switch typ {
	case typeRPM:
		p.stem, p.arch, ok = cutLast(stem, ".")
		rest, edit, ok2 := cutLast(p.stem, "-")
		name, version, ok3 := cutLast(rest, "-")
		if !ok || !ok2 || !ok3 {
			return nil
		}
		p.name, p.version, p.release = name, version, edit
	case typeDeb:
		p.stem, p.arch, ok = cutLast(stem, "_")
		name, version, ok2 := strings.Cut(p.stem, "_")
		if !ok || !ok2 {
			return nil
		}
		p.name, p.version = name, strings.ReplaceAll(version, "%3a", ":")
	case typeTar:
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

// cutArch removes the architecture from a tar's name, if there is one.
func cutArch(stem string) (rest, arch string) {
	for _, arch := range []string{
		"x86_64", "amd64", "aarch64", "arm64", "noarch", "all", "i386", "i486", "i586", "i686", "armhf", "armel", "armv7hl", "ppc64le", "ppc64el",
		"riscv64", "s390x", "src",
	} {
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
	own, err := parsePackageArch(p.arch)
	return err == nil && own == arch
}

// matchesName reports whether name is the package's name, with or without the version. For a tar, answers also sets the version,
// because only name tells where the version begins.
func (p *packageFile) matchesName(name string) bool {
	if name == p.stem {
		return true
	}
	if p.name != "" {
		return name == p.name || p.release != "" && name == p.name+"-"+p.version
	}
	rest, ok := strings.CutPrefix(p.stem, name)
	if !ok || len(rest) < 2 || rest[0] != '-' && rest[0] != '_' {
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

// comparePreference returns a positive number if p is better than q: newer, or as new and made for arch.
func (p *packageFile) comparePreference(q *packageFile, arch string) int {
	own := func(p *packageFile) int {
		if a, err := parsePackageArch(p.arch); err == nil && p.arch != "" && a == arch {
			return 1
		}
		return 0
	}
	epochP, versionP := cutEpoch(p.version)
	epochQ, versionQ := cutEpoch(q.version)
	return cmp.Or(
		compareVersions(epochP, epochQ), compareVersions(versionP, versionQ), compareVersions(p.release, q.release),
		cmp.Compare(own(p), own(q)), cmp.Compare(q.rank, p.rank), cmp.Compare(p.file, q.file),
	)
}

func cutEpoch(version string) (epoch, rest string) {
	if epoch, rest, ok := strings.Cut(version, ":"); ok {
		return epoch, rest
	}
	return "0", version
}

const (
	listingTTL           = time.Second      // maximum age of a listing
	maxConversions       = 2                // concurrent conversions; each uses one core
	conversionTimeout    = 10 * time.Minute // maximum time of a conversion
	conversionWait       = 20 * time.Second // maximum time that a client waits; then the client retries
	conversionRetryDelay = 30 * time.Second // before a failed conversion is tried again
)

// conversionPool runs the conversions to tars, and is safe for concurrent use.
type conversionPool struct {
	conversions *cache.Group[string, struct{}] // by the name of the tar
	failures    *cache.LRU[string, failedConversion]
	lifetime    context.Context // of conversions, which outlive the requests
	stop        context.CancelFunc
}

type failedConversion struct {
	err error
	at  time.Time
}

func newConversionPool() conversionPool {
	life, stop := context.WithCancel(context.Background())
	return conversionPool{
		conversions: &cache.Group[string, struct{}]{Limit: maxConversions},
		failures:    cache.NewLRU[string, failedConversion](1 << 20), lifetime: life, stop: stop,
	}
}

// convertOnce starts the conversion to a tar, or joins a running one, and waits for the end. The
// conversion goes on when the client gives up.
func (p conversionPool) convertOnce(ctx context.Context, tar string, convert func(context.Context) error) error {
	if failed := p.failures.Get(tar); time.Since(failed.at) < conversionRetryDelay {
		return failed.err
	}
	wait, cancel := context.WithTimeout(ctx, conversionWait)
	defer cancel()
	_, err := p.conversions.Do(wait, tar, func(context.Context) (none struct{}, err error) {
		if p.lifetime.Err() != nil {
			return none, lifecycle.Unavailable.Errorf("the server is shutting down: use another server")
		}
		ctx, cancel := context.WithTimeout(p.lifetime, conversionTimeout)
		defer cancel()
		if err = guard.Call("the converter", func() error { return convert(ctx) }); err != nil {
			p.failures.Put(tar, failedConversion{err, time.Now()}, 0)
		}
		return none, err
	})
	if err != nil && wait.Err() != nil && ctx.Err() == nil {
		return lifecycle.Unavailable.Errorf("the conversion of an rpm into %s is still running: retry later", tar)
	}
	return err
}

// close cancels the running conversions, and waits for their end.
func (p conversionPool) close(ctx context.Context) error {
	p.stop()
	return p.conversions.Wait(ctx)
}

package bootsrv

import (
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/packages"
	"github.com/ncnkit/lifecycle/bootsrv/internal/render"
)

// handleDownload responds to a request for a client package.
func (s *Server) handleDownload(ctx context.Context, r *request) (*reply, error) {
	typ, err := packages.ParseType(r.pkgType, r.name)
	if err != nil {
		return nil, err
	}
	arch, err := packages.ParseArch(r.pkgArch)
	if err != nil {
		return nil, err
	}

	name, file, err := s.openPackage(ctx, typ, arch, r.name)
	if err != nil {
		return nil, asUnavailableUnlessNotFound(err)
	}

	rep := &reply{contentType: packages.ContentType(name), file: file, note: "as " + name}
	isUnsafe := func(c rune) bool { return !render.IsSafeUnescapedRune(c) || c == '/' }
	if !strings.ContainsFunc(name, isUnsafe) {
		rep.header = append(rep.header, [2]string{"Content-Disposition", `attachment; filename="` + name + `"`})
	}
	return rep, nil
}

// openPackage opens the package for name: the file of that name, else the file of that name plus
// the type's extension, else the newest package of that name and architecture. A missing tar is
// converted from an rpm.
func (s *Server) openPackage(ctx context.Context, typ, arch, name string) (string, *File, error) {
	if s.cfg.Content == nil {
		return "", nil, packageNotFoundError(typ, arch, name)
	}

	file, err := s.openFileOnceSettled(ctx, packageDir(typ)+name)
	if !errors.Is(err, lifecycle.NotFound) {
		return name, file, err
	}

	found, err := s.findPackageFileName(ctx, typ, arch, name)
	if errors.Is(err, lifecycle.NotFound) && typ == packages.Tar {
		found, err = s.convertRPMToTar(ctx, arch, name)
	}
	if err != nil {
		return "", nil, err
	}

	file, err = s.openFileOnceSettled(ctx, packageDir(typ)+found)
	return found, file, err
}

func packageDir(typ string) string { return "clientpkgs/" + typ + "/" }

func packageNotFoundError(typ, arch, name string) error {
	return lifecycle.NotFound.Errorf("there is no %s package %s for %s: put it into clientpkgs/%s", typ,
		name, arch, typ)
}

// findPackageFileName returns the file name of a package in the listing of its directory.
func (s *Server) findPackageFileName(ctx context.Context, typ, arch, name string) (string, error) {
	names, err := s.listDirCached(ctx, "clientpkgs/"+typ)
	if err != nil {
		return "", err
	}
	if found := packages.SelectBestFile(names, typ, arch, name); found != "" {
		return found, nil
	}
	return "", packageNotFoundError(typ, arch, name)
}

// listingTTL is the maximum age of a cached listing.
const listingTTL = time.Second

// cachedListing holds the file names of a directory, and the time when they were listed.
type cachedListing struct {
	names []string
	at    time.Time
}

// listDirCached returns a listing that is at most a second old. Concurrent calls share one request
// to the Content.
func (s *Server) listDirCached(ctx context.Context, dir string) ([]string, error) {
	key := cacheKey{kind: listingKind, name: dir}
	if cached, _ := s.cache.Get(key).(*cachedListing); cached != nil && time.Since(cached.at) < listingTTL {
		return cached.names, nil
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

// convertRPMToTar converts the rpm for name, and returns the name of the new tar. The tar is
// stored, so each rpm is converted once.
func (s *Server) convertRPMToTar(ctx context.Context, arch, name string) (string, error) {
	if !s.canConvertRPM() {
		return "", lifecycle.NotFound.Errorf("there is no tar package %s for %s, and this server converts no rpms: "+
			"put it into clientpkgs/tar, or enable the conversion", name, arch)
	}

	storer, _ := s.cfg.Content.(Storer)
	for _, ext := range []string{".tar.gz", ".tgz", ".tar"} {
		name = strings.TrimSuffix(name, ext)
	}
	rpm, err := s.findPackageFileName(ctx, packages.RPM, arch, strings.TrimSuffix(name, ".rpm"))
	if err != nil {
		return "", err
	}

	tar := strings.TrimSuffix(rpm, ".rpm") + ".tar.gz"
	return tar, s.conversions.ConvertOnce(ctx, tar, func(ctx context.Context) error {
		in, err := s.openFileOnceSettled(ctx, packageDir(packages.RPM)+rpm)
		if err != nil {
			return err
		}
		defer in.Body.Close()

		err = storer.Store(ctx, packageDir(packages.Tar)+tar, func(out io.Writer) error {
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
	_, canStore := s.cfg.Content.(Storer)
	return canStore && s.cfg.Converter != nil
}

package bootsrv

import (
	"context"
	"errors"
	"io"
	"net/netip"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/fileinfo"
	"github.com/ncnkit/lifecycle/bootsrv/internal/render"
)

// cacheKey has everything that a cached value depends on. The other fields are zero, so that nodes
// can share the value.
type cacheKey struct {
	kind    cacheKind
	name    string     // file name or URL
	version string     // of the file
	node    *Node      // a changed node has a new pointer
	addr    netip.Addr // the client
	base    string     // URL of this server
}

// cacheKind is the kind of a cached value.
type cacheKind uint8

const (
	cachedFileKind cacheKind = iota // *cachedFile
	renderedKind                    // *renderResult: a file, rendered for a node
	compiledKind                    // *renderResult: a file, rendered and then compiled by the Compiler
	listingKind                     // *cachedListing of a directory
)

const (
	maxCachedFileBytes = 1 << 20          // maximum size of a cached file in bytes
	revalidateInterval = time.Second      // time between two checks whether a cached file has changed
	minFileAge         = time.Second      // minimum age of a file's last change
	openTimeout        = 30 * time.Second // maximum time to open and read a file
	revalidateTimeout  = 2 * time.Second  // maximum time of a check while there is a cached file
)

// cachedFile is a cached file: a template, or a raw file. A cachedFile is shared. Only checked
// changes.
type cachedFile struct {
	key     string // name in the Content, or URL
	name    string // file name without ".tmpl"; its extension determines the format
	version string
	raw     *cachedBody      // nil for a template
	tmpl    *render.Template // nil for a raw file
	size    int64            // bytes
	checked atomic.Int64     // for local files: time of the last check, since Server.startedAt
}

// getCachedOrOpenFile returns the cached file of that name, or else its template. For a raw file of
// more than 1 MiB, it returns an open File instead, which the caller must close. While the Content
// fails, the cached file stays in use, so that nodes can boot.
//
// Errors: NotFound; Precondition for a malformed template; and those of the Content.
func (s *Server) getCachedOrOpenFile(ctx context.Context, name string) (*cachedFile, *File, error) {
	f, err := s.getCachedFile(ctx, name, maxCachedFileBytes)
	if err != nil {
		return nil, nil, err
	}
	if f != nil {
		return f, nil, nil
	}

	open, err := s.openFileOnceSettled(ctx, name) // too large for the cache
	return nil, open, err
}

// getCachedFile returns the cached file of that name, or nil for a raw file larger than maxBytes.
func (s *Server) getCachedFile(ctx context.Context, name string, maxBytes int64) (*cachedFile, error) {
	cached, _ := s.cache.Get(cacheKey{kind: cachedFileKind, name: name}).(*cachedFile)
	uptime := int64(time.Since(s.startedAt))
	if cached != nil {
		last := cached.checked.Load()
		if uptime-last < int64(revalidateInterval) || !cached.checked.CompareAndSwap(last, uptime) {
			return cached, nil // checked recently, or another request is checking it
		}
	}

	// The clone lets callers build name without an allocation.
	return s.reloadFile(ctx, strings.Clone(name), cached, maxBytes)
}

// reloadFile returns the stored file of that name, or the cached one if the store is slow.
// Concurrent calls share one read.
func (s *Server) reloadFile(ctx context.Context, name string, cached *cachedFile, maxBytes int64) (*cachedFile, error) {
	key := cacheKey{kind: cachedFileKind, name: name}
	flight := key
	flight.version = strconv.FormatInt(maxBytes, 10) // calls with another limit must not share the result

	timeout := openTimeout // a hanging open(2) does not end with its context
	if cached != nil {
		timeout = revalidateTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	value, err := s.flights.Do(ctx, flight, func(ctx context.Context) (any, error) {
		ctx, cancel := context.WithTimeout(ctx, openTimeout)
		defer cancel()
		return s.loadFileOrStale(ctx, &key, cached, maxBytes)
	})

	timedOut := err != nil && ctx.Err() != nil
	storeIsDown := timedOut || lifecycle.KindOf(err) == lifecycle.Unavailable
	if cached != nil && storeIsDown {
		return cached, nil
	}
	f, _ := value.(*cachedFile)
	return f, err
}

// loadFileOrStale returns the stored file under key, or the cached one if the store fails.
func (s *Server) loadFileOrStale(
	ctx context.Context, key *cacheKey, cached *cachedFile, maxBytes int64,
) (*cachedFile, error) {
	f, err := s.readAndCacheFile(ctx, key, cached, maxBytes)
	if cached != nil && lifecycle.KindOf(err) == lifecycle.NotFound {
		// git and other tools remove a file before they write the new one, and a 404 ends a boot
		time.Sleep(fileinfo.TimestampResolution)
		f, err = s.readAndCacheFile(ctx, key, cached, maxBytes)
	}

	kind := lifecycle.KindOf(err)
	storeResponded := err == nil || kind == lifecycle.NotFound || kind == lifecycle.Precondition
	switch {
	case f == nil && storeResponded: // the file is gone, malformed or too large to cache
		s.cache.Remove(*key) // otherwise, all requests between two checks would still get the old file
	case err != nil && cached != nil:
		s.log.Warn("a stored file cannot be read, the one in memory is served", "name", key.name, "error", err)
		return cached, nil
	}
	return f, err
}

// readAndCacheFile reads and caches the file under key. It returns the cached file if the stored
// one is unchanged, or has changed within the last second and so may still be incomplete.
func (s *Server) readAndCacheFile(
	ctx context.Context, key *cacheKey, cached *cachedFile, maxBytes int64,
) (*cachedFile, error) {
	openFile := s.openFileOnceSettled
	if cached != nil {
		openFile = s.cfg.Content.Open
	}
	open, isTemplate, err := openFileOrTemplate(ctx, openFile, key.name)
	if err != nil {
		return nil, err
	}
	defer open.Body.Close()

	if cached != nil {
		isUnchanged := cached.version == open.Version && isTemplate == (cached.tmpl != nil)
		if isUnchanged || timeUntilFileSettles(open) > 0 {
			return cached, nil
		}
	}
	if open.Size > maxBytes {
		if isTemplate {
			return nil, lifecycle.Precondition.Errorf("the template of %s exceeds the size limit of %d bytes",
				key.name, maxBytes)
		}
		return nil, nil
	}

	data := make([]byte, open.Size)
	if _, err := io.ReadFull(open.Body, data); err != nil {
		return nil, lifecycle.Unavailable.Errorf("%s changed while it was read, or cannot be read: %w", key.name, err)
	}

	f := &cachedFile{key: key.name, name: key.name, version: open.Version}
	f.checked.Store(int64(time.Since(s.startedAt)))
	if err := f.setRawOrParseTemplate(data, isTemplate); err != nil {
		return nil, err
	}
	s.cache.Put(*key, f, f.size)
	return f, nil
}

// openFileOrTemplate opens the file of that name, or else its template.
func openFileOrTemplate(
	ctx context.Context, openFile func(context.Context, string) (*File, error), name string,
) (open *File, isTemplate bool, err error) {
	open, err = openFile(ctx, name)
	if lifecycle.KindOf(err) != lifecycle.NotFound {
		return open, false, err
	}

	open, templateErr := openFile(ctx, name+render.Suffix)
	if lifecycle.KindOf(templateErr) == lifecycle.NotFound && !errors.Is(templateErr, syscall.EMLINK) {
		templateErr = err // the error with the requested name
	}
	return open, true, templateErr
}

// openFileOnceSettled opens a stored file. If the file has changed within the last second, it waits
// until the change is a second old, because the file may still be incomplete. Errors: those of the
// Content, and Unavailable if the file changes again in the meantime.
func (s *Server) openFileOnceSettled(ctx context.Context, name string) (*File, error) {
	f, err := s.cfg.Content.Open(ctx, name)
	if err != nil {
		return nil, err
	}
	if timeUntilFileSettles(f) <= 0 {
		return f, nil
	}

	timer := time.NewTimer(timeUntilFileSettles(f))
	defer timer.Stop()
	_ = f.Body.Close()
	select {
	case <-timer.C:
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	reopened, err := s.cfg.Content.Open(ctx, name)
	if err != nil {
		return nil, err
	}
	if !reopened.Modified.Equal(f.Modified) || reopened.Size != f.Size {
		_ = reopened.Body.Close()
		return nil, lifecycle.Unavailable.Errorf(
			"%s is being written: retry later; write large files under another name and rename them", name)
	}
	return reopened, nil
}

// timeUntilFileSettles returns the time until the file's last change is a second old. A file with a
// time far in the future counts as old, because the clocks differ.
func timeUntilFileSettles(f *File) time.Duration {
	if age := time.Since(f.Modified); age.Abs() < minFileAge {
		return minFileAge - age
	}
	return 0
}

func (f *cachedFile) setRawOrParseTemplate(data []byte, isTemplate bool) (err error) {
	f.size = int64(len(data))
	if isTemplate {
		f.tmpl, err = render.Parse(f.name, data)
		return err
	}
	f.raw = newCachedBody(data)
	return nil
}

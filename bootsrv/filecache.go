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
	name    string     // of the file, or URL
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
// more than 1 MiB, getCachedOrOpenFile returns an open File instead, which the caller must close.
// While the Content fails, the cached file stays in use, so that nodes can boot.
//
// Errors: NotFound; Precondition for a malformed template; and those of the Content.
func (s *Server) getCachedOrOpenFile(ctx context.Context, name string) (*cachedFile, *File, error) {
	f, err := s.getCachedFile(ctx, name, maxCachedFileBytes)
	if f != nil || err != nil {
		return f, nil, err
	}
	open, err := s.openFileOnceSettled(ctx, name) // too large for the cache
	return nil, open, err
}

// getCachedFile returns the cached file of that name, or nil for a raw file of more than most
// bytes.
func (s *Server) getCachedFile(ctx context.Context, name string, most int64) (*cachedFile, error) {
	have, _ := s.cache.Get(cacheKey{kind: cachedFileKind, name: name}).(*cachedFile)
	now := int64(time.Since(s.startedAt))
	if have != nil {
		last := have.checked.Load()
		if now-last < int64(revalidateInterval) || !have.checked.CompareAndSwap(last, now) {
			return have, nil // also while another request checks the file
		}
	}
	return s.reloadFile(ctx, strings.Clone(name), have, most) // the clone lets callers build name without an allocation
}

// reloadFile returns the stored file of that name, or have if the store is slow. Concurrent calls
// share one read.
func (s *Server) reloadFile(ctx context.Context, name string, have *cachedFile, most int64) (*cachedFile, error) {
	key := cacheKey{kind: cachedFileKind, name: name}
	flight := key
	flight.version = strconv.FormatInt(most, 10) // calls with another limit must not share the result
	patience := openTimeout                      // a hanging open(2) does not end with its context
	if have != nil {
		patience = revalidateTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	value, err := s.flights.Do(ctx, flight, func(ctx context.Context) (any, error) {
		ctx, cancel := context.WithTimeout(ctx, openTimeout)
		defer cancel()
		return s.loadFileOrStale(ctx, &key, have, most)
	})
	f, _ := value.(*cachedFile)
	if have != nil && (err != nil && ctx.Err() != nil || lifecycle.KindOf(err) == lifecycle.Unavailable) {
		return have, nil
	}
	return f, err
}

// loadFileOrStale returns the stored file under key, or have if the store fails.
func (s *Server) loadFileOrStale(
	ctx context.Context, key *cacheKey, have *cachedFile, most int64,
) (*cachedFile, error) {
	f, err := s.readAndCacheFile(ctx, key, have, most)
	if have != nil && lifecycle.KindOf(err) == lifecycle.NotFound {
		// git and other tools remove a file before they write the new one, and a 404 ends a boot
		time.Sleep(fileinfo.TimestampResolution)
		f, err = s.readAndCacheFile(ctx, key, have, most)
	}
	kind := lifecycle.KindOf(err)
	switch {
	case f == nil && (err == nil || kind == lifecycle.NotFound || kind == lifecycle.Precondition):
		s.cache.Remove(*key) // otherwise, all requests between two checks would still get the old file
	case err != nil && have != nil:
		s.log.Warn("a stored file cannot be read, the one in memory is served", "name", key.name, "error", err)
		return have, nil
	}
	return f, err
}

// readAndCacheFile reads and caches the file under key. readAndCacheFile returns have if the file
// has not changed, or if it has changed within the last second, because the new file may still be
// incomplete.
func (s *Server) readAndCacheFile(
	ctx context.Context, key *cacheKey, have *cachedFile, most int64,
) (*cachedFile, error) {
	openFile := s.openFileOnceSettled
	if have != nil {
		openFile = s.cfg.Content.Open
	}
	open, isTemplate, err := openFileOrTemplate(ctx, openFile, key.name)
	if err != nil {
		return nil, err
	}
	defer open.Body.Close()
	same := have != nil && have.version == open.Version && isTemplate == (have.tmpl != nil)
	if same || have != nil && timeUntilFileSettles(open) > 0 {
		return have, nil
	}
	if open.Size > most {
		if isTemplate {
			return nil, lifecycle.Precondition.Errorf("the template of %s exceeds the size limit of %d bytes",
				key.name, most)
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
	open, err2 := openFile(ctx, name+render.Suffix)
	if lifecycle.KindOf(err2) == lifecycle.NotFound && !errors.Is(err2, syscall.EMLINK) {
		err2 = err // the error with the requested name
	}
	return open, true, err2
}

// openFileOnceSettled opens a stored file. If the file has changed within the last second,
// openFileOnceSettled waits until the change is a second old, because the file may still be
// incomplete. Errors: those of the Content, and Unavailable if the file changes again in the
// meantime.
func (s *Server) openFileOnceSettled(ctx context.Context, name string) (*File, error) {
	f, err := s.cfg.Content.Open(ctx, name)
	if err != nil || timeUntilFileSettles(f) <= 0 {
		return f, err
	}
	timer := time.NewTimer(timeUntilFileSettles(f))
	defer timer.Stop()
	_ = f.Body.Close()
	select {
	case <-timer.C:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	again, err := s.cfg.Content.Open(ctx, name)
	if err == nil && (!again.Modified.Equal(f.Modified) || again.Size != f.Size) {
		_ = again.Body.Close()
		return nil, lifecycle.Unavailable.Errorf(
			"%s is being written: retry later; write large files under another name and rename them", name)
	}
	return again, err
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

package bootsrvtest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/internal/clock"
)

// ContentHarness is a [bootsrv.Content] under test. It starts out empty.
type ContentHarness struct {
	Content bootsrv.Content
	// Put writes a file, replacing any existing one.
	Put func(ctx context.Context, name string, data []byte) error
	// Timeout is how long the content may still serve the old version after a change.
	// Default: 10 s.
	Timeout time.Duration
}

// RunContent tests a [bootsrv.Content], and [bootsrv.Storer] if the content implements it.
// RunContent calls open for each case.
func RunContent(tb TB, open func(tb TB) ContentHarness) {
	tb.Helper()
	type testCase struct {
		name string
		run  func(contentSuite) error
	}
	contentTests := []testCase{
		{"Open returns the content that was put", contentSuite.testPutThenOpen},
		{"Body supports Seek", contentSuite.testSeek},
		{"two files are open at once", contentSuite.testTwoOpenFiles},
		{"a missing file is NotFound", contentSuite.testMissingFiles},
		{"an invalid name is NotFound", contentSuite.testInvalidNames},
		{"a listing has the files of one directory, sorted", contentSuite.testList},
		{"Version changes only with the content", contentSuite.testVersionTracksContent},
		{"a canceled context is reported", contentSuite.testCanceledContext},
	}
	storerTests := []testCase{
		{"a stored file can be opened", contentSuite.testStore},
		{"Store does not replace an existing file", contentSuite.testStoreKeepsExistingFile},
		{"Store does not replace a file created during the call", contentSuite.testStoreKeepsConcurrentFile},
		{"an incomplete file is not visible", contentSuite.testStoreIsAtomic},
		{"a failed Store leaves no file and returns the error", contentSuite.testFailedStoreLeavesNoFile},
		{"one of several concurrent Store calls wins", contentSuite.testConcurrentStores},
		{"Store rejects invalid names", contentSuite.testStoreRejectsInvalidNames},
	}

	for i, c := range slices.Concat(contentTests, storerTests) {
		s := contentSuite{ContentHarness: open(tb), ctx: tb.Context()}
		needsStorer := i >= len(contentTests)
		if _, ok := s.Content.(bootsrv.Storer); needsStorer && !ok {
			continue
		}
		if err := c.run(s); err != nil {
			tb.Errorf("%s: %v", c.name, err)
		}
	}
}

// contentSuite is the state of one test case.
type contentSuite struct {
	ContentHarness
	ctx context.Context
}

func (s contentSuite) putFiles(files map[string]string) error {
	for name, content := range files {
		if err := s.Put(s.ctx, name, []byte(content)); err != nil {
			return fmt.Errorf("Put %s: %w", name, err)
		}
	}
	return nil
}

// readFile returns a file's content and version.
func (s contentSuite) readFile(name string) (content, version string, err error) {
	f, err := s.Content.Open(s.ctx, name)
	if err != nil {
		return "", "", fmt.Errorf("Open %s: %w", name, err)
	}
	data, err := io.ReadAll(f.Body)
	if err := errors.Join(err, f.Body.Close()); err != nil {
		return "", "", fmt.Errorf("reading %s: %w", name, err)
	}

	if int64(len(data)) != f.Size {
		return "", "", fmt.Errorf("%s: read %d bytes, its size is %d", name, len(data), f.Size)
	}
	isForbidden := func(r rune) bool { return r <= ' ' || r >= 0x7f || r == '"' }
	if f.Version == "" || strings.ContainsFunc(f.Version, isForbidden) {
		return "", "", fmt.Errorf("%s: the version %q is empty, or not printable ASCII without quotes", name, f.Version)
	}
	if f.Modified.IsZero() {
		return "", "", fmt.Errorf("%s: no time of modification", name)
	}
	return string(data), f.Version, nil
}

func (s contentSuite) checkFileContent(name, want string) error {
	got, _, err := s.readFile(name)
	if err != nil {
		return err
	}
	if got != want {
		return fmt.Errorf("%s holds %.100q, want %.100q", name, got, want)
	}
	return nil
}

// checkOpenIsNotFound returns an error unless Open reports name as NotFound.
func (s contentSuite) checkOpenIsNotFound(name string) error {
	f, err := s.Content.Open(s.ctx, name)
	if err == nil {
		return errors.Join(fmt.Errorf("Open %q: no error", name), f.Body.Close())
	}
	return checkNotFoundError(fmt.Sprintf("Open %q", name), err)
}

func checkNotFoundError(what string, err error) error {
	if lifecycle.KindOf(err) != lifecycle.NotFound || !errors.Is(err, lifecycle.NotFound) {
		return fmt.Errorf("%s: want an error of kind NotFound, got %s", what, fmt.Sprint(err))
	}
	return nil
}

func (s contentSuite) testPutThenOpen() error {
	files := map[string]string{
		"kickstarts/empty": "", "kickstarts/a.ks": "text\n", "ignition/x86_64/ignition": "\x00\xff\r\n\x00",
		// more than caches hold
		"clientpkgs/rpm/libstdc++-12.2-1.x86_64.rpm": strings.Repeat("0123456789abcdef", 1<<16),
		"kickstarts/with space ~^=ü":                 "odd",
	}
	if err := s.putFiles(files); err != nil {
		return err
	}

	for _, name := range slices.Sorted(maps.Keys(files)) {
		if err := s.checkFileContent(name, files[name]); err != nil {
			return err
		}
	}
	return nil
}

func (s contentSuite) testSeek() error {
	for _, size := range []int{1000, 3 << 20} {
		data := make([]byte, size)
		for i := range data {
			data[i] = byte(i % 251)
		}
		if err := s.Put(s.ctx, "kickstarts/f", data); err != nil {
			return err
		}
		if err := s.waitForContent("kickstarts/f", string(data)); err != nil {
			return err
		}

		f, err := s.Content.Open(s.ctx, "kickstarts/f")
		if err != nil {
			return err
		}
		if err := errors.Join(checkRangeReads(f, data), f.Body.Close()); err != nil {
			return fmt.Errorf("of %d bytes: %w", size, err)
		}
	}
	return nil
}

// checkRangeReads reads pieces of a file, like a server that responds to range requests.
func checkRangeReads(f *bootsrv.File, data []byte) error {
	size := len(data)
	end, err := f.Body.Seek(0, io.SeekEnd)
	if err != nil || end != int64(size) {
		return fmt.Errorf("Seek to the end: got %d, %s", end, fmt.Sprint(err))
	}

	for _, at := range []int{0, size - 1, size / 2, 1, size} {
		if _, err := f.Body.Seek(int64(at), io.SeekStart); err != nil {
			return fmt.Errorf("Seek to %d: %w", at, err)
		}
		want := data[at:min(at+100, size)]
		got, err := io.ReadAll(io.LimitReader(f.Body, 100))
		if err != nil || !bytes.Equal(got, want) {
			return fmt.Errorf("at %d: got %d bytes, %s, want %d", at, len(got), fmt.Sprint(err), len(want))
		}
	}

	if _, err := f.Body.Seek(-1, io.SeekStart); err == nil {
		return errors.New("Seek to before the start: no error")
	}
	return nil
}

func (s contentSuite) testTwoOpenFiles() error {
	if err := s.putFiles(map[string]string{"install/a": "first", "install/b": "second"}); err != nil {
		return err
	}

	a, err := s.Content.Open(s.ctx, "install/a")
	if err != nil {
		return err
	}
	defer a.Body.Close()
	if err := s.checkFileContent("install/b", "second"); err != nil {
		return err
	}

	data, err := io.ReadAll(a.Body)
	if err != nil || string(data) != "first" {
		return fmt.Errorf("the first file holds %q, %s", data, fmt.Sprint(err))
	}
	return nil
}

func (s contentSuite) testMissingFiles() error {
	if err := s.putFiles(map[string]string{"kickstarts/a.ks": "text"}); err != nil {
		return err
	}

	for _, name := range []string{
		"kickstarts/b.ks", "kickstarts", "kickstarts/a.ks/b", "kickstarts/a", "none/a.ks", "KICKSTARTS/a.ks", "a.ks",
	} {
		if err := s.checkOpenIsNotFound(name); err != nil {
			return err
		}
	}
	return nil
}

func (s contentSuite) testInvalidNames() error {
	if err := s.putFiles(map[string]string{"kickstarts/a.ks": "text"}); err != nil {
		return err
	}

	for _, name := range invalidFileNames() {
		if err := s.checkOpenIsNotFound(name); err != nil {
			return err
		}
	}
	return nil
}

func invalidFileNames() []string {
	return []string{
		"", ".", "..", "/", "/kickstarts/a.ks", "kickstarts/a.ks/", "kickstarts//a.ks", "./kickstarts/a.ks",
		"kickstarts/./a.ks",
		"kickstarts/../kickstarts/a.ks", "../kickstarts/a.ks", "kickstarts/a.ks\x00", "\x00", "kickstarts/\xff",
		"kickstarts/" + strings.Repeat("x", 5000),
	}
}

func (s contentSuite) testList() error {
	if err := s.waitForListing("clientpkgs/rpm"); err != nil {
		return fmt.Errorf("empty directory: %w", err)
	}

	err := s.putFiles(map[string]string{
		"clientpkgs/rpm/b.rpm": "1", "clientpkgs/rpm/a.rpm": "2", "clientpkgs/rpm/sub/c.rpm": "3",
		"clientpkgs/rpm2/d.rpm": "4",
		"clientpkgs/deb/e.deb":  "5",
	})
	if err != nil {
		return err
	}

	return errors.Join(
		s.waitForListing("clientpkgs/rpm", "a.rpm", "b.rpm"),
		s.waitForListing("clientpkgs/rpm/sub", "c.rpm"),
		s.waitForListing("clientpkgs/deb", "e.deb"),
		// The following listings are empty.
		s.waitForListing("clientpkgs"),
		s.waitForListing("clientpkgs/tar"),
		s.waitForListing("clientpkgs/rpm/a.rpm"),
		s.waitForListing("../clientpkgs/rpm"),
		s.waitForListing("/"),
	)
}

// waitForListing waits until List returns the wanted names.
func (s contentSuite) waitForListing(dir string, want ...string) error {
	return s.retryUntilTimeout(func() error {
		got, err := s.Content.List(s.ctx, dir)
		if err != nil || !slices.Equal(got, want) {
			return fmt.Errorf("List %q: got %q, %v, want %q", dir, got, err, want)
		}
		return nil
	})
}

// waitForContent waits until the file has the wanted content.
func (s contentSuite) waitForContent(name, want string) error {
	return s.retryUntilTimeout(func() error { return s.checkFileContent(name, want) })
}

func (s contentSuite) retryUntilTimeout(check func() error) error {
	ctx, stop := context.WithTimeout(s.ctx, cmp.Or(s.Timeout, 10*time.Second))
	defer stop()

	for {
		err := check()
		if err == nil {
			return nil
		}
		if clock.Sleep(ctx, 10*time.Millisecond) != nil {
			return err
		}
	}
}

func (s contentSuite) testVersionTracksContent() error {
	const name = "kickstarts/a.ks"
	seen := map[string]string{}
	for i := range 20 { // contents of the same length, in quick succession
		content := fmt.Sprintf("content %02d", i)
		if err := s.putFiles(map[string]string{name: content}); err != nil {
			return err
		}
		if err := s.waitForContent(name, content); err != nil {
			return err
		}

		_, version, err := s.readFile(name)
		if err != nil {
			return err
		}
		if other, ok := seen[version]; ok {
			return fmt.Errorf("%q has the version %s of %q", content, version, other)
		}
		seen[version] = content
	}

	return s.retryUntilTimeout(func() error { // right after a change, each Open may return another version
		_, first, err := s.readFile(name)
		if err != nil {
			return err
		}
		_, second, err := s.readFile(name)
		if err != nil {
			return err
		}
		if first != second {
			return fmt.Errorf("one content has the versions %s and %s", first, second)
		}
		return nil
	})
}

func (s contentSuite) testCanceledContext() error {
	if err := s.putFiles(map[string]string{"kickstarts/a.ks": "text"}); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(s.ctx)
	cancel()

	f, err := s.Content.Open(ctx, "kickstarts/a.ks")
	if err == nil {
		return f.Body.Close() // a Content that serves from memory may ignore ctx
	}
	if lifecycle.KindOf(err) != lifecycle.Canceled {
		return fmt.Errorf("want an error of kind Canceled, got %v", err)
	}
	return nil
}

func (s contentSuite) storeFile(name string, write func(io.Writer) error) error {
	storer, ok := s.Content.(bootsrv.Storer)
	if !ok {
		return errors.New("the content does not implement Storer")
	}
	return storer.Store(s.ctx, name, write)
}

func newStringWriterFunc(text string) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := io.WriteString(w, text)
		return err
	}
}

func (s contentSuite) testStore() error {
	for name, text := range map[string]string{"clientpkgs/tar/a.tar.gz": "tar", "clientpkgs/tar/empty.tar.gz": ""} {
		if err := s.storeFile(name, newStringWriterFunc(text)); err != nil {
			return fmt.Errorf("Store %s: %w", name, err)
		}
		if err := s.waitForContent(name, text); err != nil {
			return err
		}
	}
	return s.waitForListing("clientpkgs/tar", "a.tar.gz", "empty.tar.gz")
}

func (s contentSuite) testStoreKeepsExistingFile() error {
	const name = "clientpkgs/tar/a.tar.gz"
	if err := s.putFiles(map[string]string{name: "the owner's"}); err != nil {
		return err
	}

	if err := s.storeFile(name, newStringWriterFunc("another")); err != nil {
		return fmt.Errorf("Store of an existing file: %w", err)
	}
	return errors.Join(s.checkFileContent(name, "the owner's"), s.waitForListing("clientpkgs/tar", "a.tar.gz"))
}

func (s contentSuite) testStoreKeepsConcurrentFile() error {
	const name = "clientpkgs/tar/a.tar.gz"
	err := s.storeFile(name, func(w io.Writer) error {
		return errors.Join(newStringWriterFunc("another")(w), s.putFiles(map[string]string{name: "the owner's"}))
	})
	if err != nil {
		return fmt.Errorf("Store of a file created during the call: %w", err)
	}
	return s.waitForContent(name, "the owner's")
}

func (s contentSuite) testStoreIsAtomic() error {
	const name = "clientpkgs/tar/a.tar.gz"
	half := strings.Repeat("x", 1<<20)
	err := s.storeFile(name, func(w io.Writer) error {
		if _, err := io.WriteString(w, half); err != nil {
			return err
		}

		if err := s.checkOpenIsNotFound(name); err != nil {
			return fmt.Errorf("half-way: %w", err)
		}
		names, err := s.Content.List(s.ctx, "clientpkgs/tar")
		if err != nil || len(names) > 0 {
			return fmt.Errorf("half-way List has %q, %s", names, fmt.Sprint(err))
		}

		_, err = io.WriteString(w, half)
		return err
	})
	if err != nil {
		return err
	}
	return s.waitForContent(name, half+half)
}

func (s contentSuite) testFailedStoreLeavesNoFile() error {
	const name = "clientpkgs/tar/a.tar.gz"
	bad := lifecycle.Invalid.Errorf("a hostile rpm")
	err := s.storeFile(name, func(w io.Writer) error {
		_, err := io.WriteString(w, strings.Repeat("x", 1<<20))
		return errors.Join(err, bad)
	})

	if !errors.Is(err, bad) || lifecycle.KindOf(err) != lifecycle.Invalid {
		return fmt.Errorf("want the error of write with its kind, got %v", err)
	}
	if err := errors.Join(s.checkOpenIsNotFound(name), s.waitForListing("clientpkgs/tar")); err != nil {
		return err
	}

	if err := s.storeFile(name, newStringWriterFunc("good")); err != nil {
		return fmt.Errorf("Store after a failure: %w", err)
	}
	return s.waitForContent(name, "good")
}

func (s contentSuite) testConcurrentStores() error {
	const name = "clientpkgs/tar/a.tar.gz"
	var wg sync.WaitGroup
	var failed atomic.Pointer[error]
	for i := range 8 {
		wg.Go(func() {
			if err := s.storeFile(name, newStringWriterFunc(strings.Repeat(string(rune('a'+i)), 100_000))); err != nil {
				failed.Store(&err)
			}
		})
	}
	wg.Wait()
	if err := failed.Load(); err != nil {
		return *err
	}

	return s.retryUntilTimeout(func() error {
		got, _, err := s.readFile(name)
		if err != nil {
			return err
		}
		if len(got) != 100_000 || strings.Trim(got, got[:1]) != "" {
			return fmt.Errorf("the file has %d bytes from several writers: %.20q", len(got), got)
		}
		return nil
	})
}

func (s contentSuite) testStoreRejectsInvalidNames() error {
	for _, name := range invalidFileNames() {
		if err := s.storeFile(name, newStringWriterFunc("x")); err == nil {
			return fmt.Errorf("Store %q: no error", name)
		}
	}
	return nil
}

package backuptest

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

var testCases = []struct {
	name string
	run  func(suite, context.Context) error
}{
	{"an object is read back unchanged", suite.testRoundTrip},
	{"an existing key is a conflict and stays", suite.testExistingKeyConflicts},
	{"a reader that fails leaves nothing", suite.testFailingReaderStoresNothing},
	{"a reader that stutters is read to its end", suite.testShortReads},
	{"a context that ended leaves nothing", suite.testCanceledContext},
	{"a context that ends in the middle leaves nothing", suite.testCancelDuringPut},
	{"an incomplete object does not exist", suite.testPartialObjectIsInvisible},
	{"one of many simultaneous puts succeeds", suite.testConcurrentPuts},
	{"a missing object is NotFound", suite.testMissingKey},
	{"a deleted key can be put again", suite.testPutAfterDelete},
	{"keys are stored unchanged", suite.testKeysArePreserved},
	{"odd keys are refused", suite.testInvalidKeysAreRejected},
	{"a listing has the keys with the prefix, in order", suite.testListByPrefix},
	{"a long listing is complete", suite.testLongListing},
	{"a large object streams", suite.testLargeObject},
}

// checkErrorKind returns an error unless err is of kind.
func checkErrorKind(kind lifecycle.Kind, what string, err error) error {
	if lifecycle.KindOf(err) == kind {
		return nil
	}
	return fmt.Errorf("%s: want an error of kind %q, got %v", what, string(kind), err)
}

func (s suite) putString(ctx context.Context, name, content string) error {
	if err := s.store.Put(ctx, s.prefixedKey(name), strings.NewReader(content)); err != nil {
		return fmt.Errorf("Put %s: %w", s.prefixedKey(name), err)
	}
	return nil
}

// checkObjectContent returns an error unless the object has that content.
func (s suite) checkObjectContent(ctx context.Context, name, content string) error {
	r, err := s.store.Get(ctx, s.prefixedKey(name))
	if err != nil {
		return fmt.Errorf("Get %s: %w", s.prefixedKey(name), err)
	}

	got, err := io.ReadAll(r)
	if err := errors.Join(err, r.Close()); err != nil {
		return fmt.Errorf("reading %s: %w", s.prefixedKey(name), err)
	}
	if string(got) != content {
		return fmt.Errorf("%s holds %.100q, want %.100q", s.prefixedKey(name), got, content)
	}
	return nil
}

// checkObjectAbsent returns an error if the key exists.
func (s suite) checkObjectAbsent(ctx context.Context, name string) error {
	r, err := s.store.Get(ctx, s.prefixedKey(name))
	if err == nil {
		_ = r.Close()
	}
	if err := checkErrorKind(lifecycle.NotFound, "Get "+s.prefixedKey(name), err); err != nil {
		return err
	}

	objects, err := s.store.List(ctx, s.prefixedKey(name))
	if err != nil || len(objects) != 0 {
		return fmt.Errorf("List %s: want nothing, got %v, %v", s.prefixedKey(name), objects, err)
	}
	return nil
}

func (s suite) testRoundTrip(ctx context.Context) error {
	for name, content := range map[string]string{"empty": "", "a/b/c.txt": "hello\n", "binary": "\x00\xff\r\n\x00"} {
		if err := s.putString(ctx, name, content); err != nil {
			return err
		}
		if err := s.checkObjectContent(ctx, name, content); err != nil {
			return err
		}
	}

	r, err := s.store.Get(ctx, s.prefixedKey("a/b/c.txt"))
	if err != nil {
		return err
	}
	return r.Close() // without reading
}

func (s suite) testExistingKeyConflicts(ctx context.Context) error {
	if err := s.putString(ctx, "k", "first"); err != nil {
		return err
	}

	err := s.store.Put(ctx, s.prefixedKey("k"), strings.NewReader("second"))
	if err := checkErrorKind(lifecycle.Conflict, "the second Put", err); err != nil {
		return err
	}
	return s.checkObjectContent(ctx, "k", "first")
}

// failingReader yields n bytes and then fails.
type failingReader struct {
	n   int
	err error
}

func (r *failingReader) Read(p []byte) (int, error) {
	if r.n == 0 {
		return 0, r.err
	}
	n := min(r.n, len(p))
	clear(p[:n])
	r.n -= n
	return n, nil
}

func (s suite) testFailingReaderStoresNothing(ctx context.Context) error {
	for _, n := range []int{0, 1, 100, 1 << 20, s.PartSize, s.PartSize + 1, 2*s.PartSize + 1} {
		name := fmt.Sprintf("broken-%d", n)
		reader := &failingReader{n: n, err: errors.New("broken on purpose")}
		if err := s.store.Put(ctx, s.prefixedKey(name), reader); err == nil {
			return fmt.Errorf("Put of a reader that failed after %d bytes succeeded", n)
		}
		if err := s.checkObjectAbsent(ctx, name); err != nil {
			return fmt.Errorf("after %d bytes: %w", n, err)
		}
	}

	if err := s.putString(ctx, "broken-0", "whole"); err != nil {
		return fmt.Errorf("after a failure: %w", err)
	}
	return s.checkObjectContent(ctx, "broken-0", "whole")
}

// oneByteReader yields one byte or none per read, and the last byte together with io.EOF.
type oneByteReader struct {
	rest string
	odd  bool
}

func (r *oneByteReader) Read(p []byte) (int, error) {
	r.odd = !r.odd
	if r.odd || len(p) == 0 {
		return 0, nil
	}

	n := copy(p[:1], r.rest)
	r.rest = r.rest[n:]
	if r.rest == "" {
		return n, io.EOF
	}
	return n, nil
}

func (s suite) testShortReads(ctx context.Context) error {
	content := strings.Repeat("stutter ", 500)
	if err := s.store.Put(ctx, s.prefixedKey("stutter"), &oneByteReader{rest: content}); err != nil {
		return fmt.Errorf("Put: %w", err)
	}
	return s.checkObjectContent(ctx, "stutter", content)
}

// zeroReaderWithCallback yields n zero bytes, calls do once, and continues with more zero bytes.
type zeroReaderWithCallback struct {
	n, more int
	do      func()
}

func (r *zeroReaderWithCallback) Read(p []byte) (int, error) {
	if r.n == 0 && r.do != nil {
		r.do()
		r.do = nil
		r.n, r.more = r.more, 0
	}
	if r.n == 0 {
		return 0, io.EOF
	}

	n := min(r.n, len(p))
	clear(p[:n])
	r.n -= n
	return n, nil
}

func (s suite) testCancelDuringPut(ctx context.Context) error {
	for _, n := range []int{0, 100, s.PartSize, 2*s.PartSize + 1} {
		name := fmt.Sprintf("middle-%d", n)
		canceled, cancel := context.WithCancel(ctx)
		err := s.store.Put(canceled, s.prefixedKey(name), &zeroReaderWithCallback{n: n, more: 1000, do: cancel})
		cancel()

		action := fmt.Sprintf("Put that was canceled after %d bytes", n)
		if err := checkErrorKind(lifecycle.Canceled, action, err); err != nil {
			return err
		}
		if err := s.checkObjectAbsent(ctx, name); err != nil {
			return fmt.Errorf("after %d bytes: %w", n, err)
		}
	}
	return nil
}

func (s suite) testPartialObjectIsInvisible(ctx context.Context) error {
	for _, n := range []int{100, 2*s.PartSize + 1} {
		name := fmt.Sprintf("whole-%d", n)
		var visibleErr error
		reader := &zeroReaderWithCallback{n: n, more: 1000, do: func() { visibleErr = s.checkObjectAbsent(ctx, name) }}

		err := s.store.Put(ctx, s.prefixedKey(name), reader)
		if err := errors.Join(visibleErr, err); err != nil {
			return fmt.Errorf("after %d bytes: %w", n, err)
		}
		if err := s.checkObjectContent(ctx, name, strings.Repeat("\x00", n+1000)); err != nil {
			return err
		}
	}
	return nil
}

func (s suite) testCanceledContext(ctx context.Context) error {
	canceled, cancel := context.WithCancel(ctx)
	cancel()

	err := s.store.Put(canceled, s.prefixedKey("late"), strings.NewReader("late"))
	if err := checkErrorKind(lifecycle.Canceled, "Put", err); err != nil {
		return err
	}
	if err := s.checkObjectAbsent(ctx, "late"); err != nil {
		return err
	}

	if err := s.putString(ctx, "late", "kept"); err != nil {
		return err
	}
	err = s.store.Delete(canceled, s.prefixedKey("late"))
	if err := checkErrorKind(lifecycle.Canceled, "Delete", err); err != nil {
		return err
	}
	return s.checkObjectContent(ctx, "late", "kept")
}

func (s suite) testConcurrentPuts(ctx context.Context) error {
	for _, n := range []int{10_000, 2*s.PartSize + 1} {
		if err := s.checkOneConcurrentPutWins(ctx, fmt.Sprintf("prize-%d", n), n); err != nil {
			return fmt.Errorf("with %d bytes: %w", n, err)
		}
	}
	return nil
}

func (s suite) checkOneConcurrentPutWins(ctx context.Context, name string, n int) error {
	const racers = 8
	errs := make([]error, racers)
	var wg sync.WaitGroup
	for i := range racers {
		wg.Go(func() {
			errs[i] = s.store.Put(ctx, s.prefixedKey(name), strings.NewReader(strings.Repeat(fmt.Sprint(i), n)))
		})
	}
	wg.Wait()

	winner := -1
	for i, err := range errs {
		switch {
		case err == nil && winner >= 0:
			return fmt.Errorf("concurrent Puts %d and %d both succeeded", winner, i)
		case err == nil:
			winner = i
		default:
			if err := checkErrorKind(lifecycle.Conflict, "a concurrent Put that failed", err); err != nil {
				return err
			}
		}
	}
	if winner < 0 {
		return errors.New("none of the concurrent Puts succeeded")
	}
	return s.checkObjectContent(ctx, name, strings.Repeat(fmt.Sprint(winner), n))
}

func (s suite) testMissingKey(ctx context.Context) error {
	if err := s.checkObjectAbsent(ctx, "absent"); err != nil {
		return err
	}
	if err := s.store.Delete(ctx, s.prefixedKey("absent")); err != nil {
		return fmt.Errorf("Delete of a missing key: %w", err)
	}

	if err := s.putString(ctx, "dir/x", "x"); err != nil {
		return err
	}
	_, err := s.store.Get(ctx, s.prefixedKey("dir"))
	return checkErrorKind(lifecycle.NotFound, "Get of a prefix of a key", err)
}

func (s suite) testPutAfterDelete(ctx context.Context) error {
	for _, content := range []string{"one", "two"} {
		if err := s.putString(ctx, "d/k", content); err != nil {
			return err
		}
		if err := s.checkObjectContent(ctx, "d/k", content); err != nil {
			return err
		}
		if err := s.store.Delete(ctx, s.prefixedKey("d/k")); err != nil {
			return fmt.Errorf("Delete: %w", err)
		}
		if err := s.checkObjectAbsent(ctx, "d/k"); err != nil {
			return err
		}
	}
	return nil
}

// testKeysArePreserved puts keys that a store might case-fold, escape or truncate, each with its
// own content.
func (s suite) testKeysArePreserved(ctx context.Context) error {
	names := []string{
		"case", "CASE", "Case", "a..b", "a.", "a-", "-a", "_", "0", "con", "nul.txt", "a.tar.zst", "a.tar",
		"20060102T150405Z-x",
		strings.Repeat("p", 200), strings.Repeat("p", 199), strings.Repeat("q/", 20) + "q",
	}
	names = append(names, s.longestName())

	for _, name := range names {
		if err := s.putString(ctx, name, "of "+name); err != nil {
			return err
		}
	}

	objects, err := s.store.List(ctx, s.prefixedKey(""))
	if err != nil {
		return fmt.Errorf("List: %w", err)
	}
	var listed []string
	for _, o := range objects {
		listed = append(listed, strings.TrimPrefix(o.Key, s.prefixedKey("")))
	}
	slices.Sort(names)
	if !slices.Equal(names, listed) {
		return fmt.Errorf("List has %.200q, want %.200q", listed, names)
	}

	for _, name := range names {
		if err := s.checkObjectContent(ctx, name, "of "+name); err != nil {
			return err
		}
	}
	return nil
}

// longestName returns a name whose key, including the suite's prefix, has the maximum length.
func (s suite) longestName() string {
	const maxKeyLen = 1024
	key := s.prefixedKey("")
	for len(key) < maxKeyLen-150 {
		key += strings.Repeat("l", 100) + "/"
	}
	key += strings.Repeat("l", maxKeyLen-len(key))
	return strings.TrimPrefix(key, s.prefixedKey(""))
}

func (s suite) testInvalidKeysAreRejected(ctx context.Context) error {
	invalidKeys := []string{"", "/", ".", "..", "/etc/passwd", "../x"}
	invalidNames := []string{
		"../x", "a/../../x", "a//b", "a/", "./a", ".hidden", "a\x00b", "a\nb", `a\b`, "a b", "ä", "a%2Fb",
		"%2e%2e", "a+b", "a?b", "a#b", "a&b", "a:b", "a*", "~", "a\x7f", "\xff",
		strings.Repeat("x", 201), strings.Repeat("x/", 600) + "x",
	}
	for _, name := range invalidNames {
		invalidKeys = append(invalidKeys, s.prefixedKey(name))
	}

	for _, key := range invalidKeys {
		err := s.store.Put(ctx, key, strings.NewReader("odd"))
		if err := checkErrorKind(lifecycle.Invalid, fmt.Sprintf("Put %.60q", key), err); err != nil {
			return err
		}
		_, err = s.store.Get(ctx, key)
		if err := checkErrorKind(lifecycle.Invalid, fmt.Sprintf("Get %.60q", key), err); err != nil {
			return err
		}
		err = s.store.Delete(ctx, key)
		if err := checkErrorKind(lifecycle.Invalid, fmt.Sprintf("Delete %.60q", key), err); err != nil {
			return err
		}
	}

	objects, err := s.store.List(ctx, s.Prefix+"/../")
	if len(objects) > 0 {
		return fmt.Errorf("List of a prefix that no key has: %v, %v", objects, err)
	}
	return s.checkNoObjects(ctx)
}

func (s suite) testListByPrefix(ctx context.Context) error {
	names := []string{"n-w1/b", "n-w1/a/2", "n-w1/a/1", "n-w1/a-b", "n-w1/a.b", "n-w10/a", "n-w1/B"}
	for i, name := range names {
		if err := s.putString(ctx, name, strings.Repeat("x", i)); err != nil {
			return err
		}
	}

	keysByPrefix := map[string][]string{
		"n-w1/":   {"n-w1/B", "n-w1/a-b", "n-w1/a.b", "n-w1/a/1", "n-w1/a/2", "n-w1/b"},
		"n-w1":    {"n-w1/B", "n-w1/a-b", "n-w1/a.b", "n-w1/a/1", "n-w1/a/2", "n-w1/b", "n-w10/a"},
		"n-w1/a":  {"n-w1/a-b", "n-w1/a.b", "n-w1/a/1", "n-w1/a/2"},
		"n-w1/a/": {"n-w1/a/1", "n-w1/a/2"},
		"n-w2/":   nil,
	}
	for prefix, keys := range keysByPrefix {
		objects, err := s.store.List(ctx, s.prefixedKey(prefix))
		if err != nil {
			return fmt.Errorf("List %s: %w", prefix, err)
		}
		if err := s.checkListing(objects, keys, names); err != nil {
			return fmt.Errorf("List %s: %w", prefix, err)
		}
	}
	return nil
}

// checkListing returns an error unless the listing is right. The size of an object is its index in
// names.
func (s suite) checkListing(objects []backup.Object, keys, names []string) error {
	var got []string
	for _, o := range objects {
		name := strings.TrimPrefix(o.Key, s.prefixedKey(""))
		got = append(got, name)
		if o.Modified.IsZero() {
			return fmt.Errorf("%s has no time", o.Key)
		}
		if size := slices.Index(names, name); int64(size) != o.Size {
			return fmt.Errorf("%s has size %d, want %d", o.Key, o.Size, size)
		}
	}
	if !slices.Equal(got, keys) {
		return fmt.Errorf("got %q, want %q", got, keys)
	}
	return nil
}

func (s suite) testLongListing(ctx context.Context) error {
	var keys []string
	for i := range s.ListedObjects {
		keys = append(keys, fmt.Sprintf("many/%06d", i))
		if err := s.putString(ctx, keys[i], ""); err != nil {
			return err
		}
	}

	objects, err := s.store.List(ctx, s.prefixedKey("many/"))
	if err != nil {
		return fmt.Errorf("List: %w", err)
	}

	if len(objects) != len(keys) {
		return fmt.Errorf("List returned %d of %d objects", len(objects), len(keys))
	}
	for i, o := range objects {
		if o.Key != s.prefixedKey(keys[i]) {
			return fmt.Errorf("object %d of the listing is %s, want %s", i, o.Key, s.prefixedKey(keys[i]))
		}
	}
	return nil
}

func (s suite) testLargeObject(ctx context.Context) error {
	stream := func() io.Reader { return io.LimitReader(rand.NewChaCha8([32]byte{1}), s.LargeObjectBytes) }
	if err := s.store.Put(ctx, s.prefixedKey("large"), stream()); err != nil {
		return fmt.Errorf("Put: %w", err)
	}

	r, err := s.store.Get(ctx, s.prefixedKey("large"))
	if err != nil {
		return fmt.Errorf("Get: %w", err)
	}
	defer r.Close()

	got, expected := sha256.New(), sha256.New()
	n, err := io.Copy(got, r)
	if err != nil || n != s.LargeObjectBytes {
		return fmt.Errorf("read %d of %d bytes: %v", n, s.LargeObjectBytes, err)
	}
	if _, err := io.Copy(expected, stream()); err != nil {
		return err
	}
	if !bytes.Equal(got.Sum(nil), expected.Sum(nil)) {
		return errors.New("the content differs")
	}
	return nil
}

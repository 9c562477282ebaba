package backuptest_test

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/backuptest"
	"github.com/ncnkit/lifecycle/backup/dirstore"
)

// recordingTB records the failures that the suite reports.
type recordingTB struct {
	lifecycle.TB // nil: the suite calls only Helper and Errorf
	failures     []string
}

func (*recordingTB) Helper() {}
func (rt *recordingTB) Errorf(format string, args ...any) {
	rt.failures = append(rt.failures, fmt.Sprintf(format, args...))
}

// faultyStore is a store with one fault.
type faultyStore struct {
	backup.Store
	put  func(s backup.Store, ctx context.Context, key string, r io.Reader) error
	list func(objects []backup.Object) []backup.Object
}

func (s faultyStore) Put(ctx context.Context, key string, r io.Reader) error {
	if s.put != nil {
		return s.put(s.Store, ctx, key, r)
	}
	return s.Store.Put(ctx, key, r)
}

func (s faultyStore) List(ctx context.Context, prefix string) ([]backup.Object, error) {
	objects, err := s.Store.List(ctx, prefix)
	if s.list != nil {
		objects = s.list(objects)
	}
	return objects, err
}

// earlyEOFReader mistakes a read of zero bytes for the end of the stream.
type earlyEOFReader struct{ r io.Reader }

func (e earlyEOFReader) Read(p []byte) (int, error) {
	n, err := e.r.Read(p)
	if n == 0 && err == nil {
		err = io.EOF
	}
	return n, err
}

// The suite detects each fault of a store.
func TestSuiteDetectsFaultyStores(t *testing.T) {
	tests := map[string]struct {
		store faultyStore
		want  string // part of the reported failure; empty if the store conforms
	}{
		"no fault": {},
		"returns the plain error of its context": {
			store: faultyStore{put: func(s backup.Store, ctx context.Context, key string, r io.Reader) error {
				err := s.Put(ctx, key, r)
				return cmp.Or(ctx.Err(), err)
			}},
		},
		"replaces objects": {
			store: faultyStore{put: func(s backup.Store, ctx context.Context, key string, r io.Reader) error {
				if strings.HasSuffix(key, "/k") {
					_ = s.Delete(ctx, key)
				}
				return s.Put(ctx, key, r)
			}},
			want: "an existing key is a conflict and stays: the second Put",
		},
		"keeps half an object": {
			store: faultyStore{put: func(s backup.Store, ctx context.Context, key string, r io.Reader) error {
				data, err := io.ReadAll(r)
				if backup.CheckKey(key) == nil && ctx.Err() == nil && err != nil {
					return s.Put(ctx, key, strings.NewReader(string(data)))
				}
				if err != nil {
					return err
				}
				return s.Put(ctx, key, strings.NewReader(string(data)))
			}},
			want: "a reader that fails leaves nothing",
		},
		"drops the end": {
			store: faultyStore{put: func(s backup.Store, ctx context.Context, key string, r io.Reader) error {
				return s.Put(ctx, key, io.LimitReader(r, 1<<20))
			}},
			want: "a large object streams",
		},
		"reports a conflict without its kind": {
			store: faultyStore{put: func(s backup.Store, ctx context.Context, key string, r io.Reader) error {
				err := s.Put(ctx, key, r)
				if lifecycle.KindOf(err) == lifecycle.Conflict {
					return io.ErrShortWrite
				}
				return err
			}},
			want: "one of many simultaneous puts succeeds",
		},
		"stops at a read of nothing": {
			store: faultyStore{put: func(s backup.Store, ctx context.Context, key string, r io.Reader) error {
				return s.Put(ctx, key, earlyEOFReader{r})
			}},
			want: "a reader that stutters is read to its end",
		},
		"ignores cancellation": {
			store: faultyStore{put: func(s backup.Store, ctx context.Context, key string, r io.Reader) error {
				if err := ctx.Err(); err != nil {
					return err
				}
				return s.Put(context.WithoutCancel(ctx), key, r)
			}},
			want: "a context that ends in the middle leaves nothing: Put that was canceled after 0 bytes",
		},
		"exposes an incomplete object": {
			store: faultyStore{put: func(s backup.Store, ctx context.Context, key string, r io.Reader) error {
				if !strings.Contains(key, "whole-") {
					return s.Put(ctx, key, r)
				}
				_ = s.Put(ctx, key, io.LimitReader(r, 50))
				rest, err := io.ReadAll(r)
				_ = s.Delete(ctx, key)
				if err != nil {
					return err
				}
				return s.Put(ctx, key, strings.NewReader(strings.Repeat("\x00", 50)+string(rest)))
			}},
			want: "an incomplete object does not exist: after 100 bytes",
		},
		"folds case": {
			store: faultyStore{put: func(s backup.Store, ctx context.Context, key string, r io.Reader) error {
				if strings.Contains(key, "CASE") {
					key = strings.ToLower(key)
				}
				return s.Put(ctx, key, r)
			}},
			want: "keys are stored unchanged",
		},
		"lists backwards": {
			store: faultyStore{list: func(o []backup.Object) []backup.Object {
				slices.Reverse(o)
				return o
			}},
			want: "a listing has the keys with the prefix, in order",
		},
		"takes odd keys": {
			store: faultyStore{put: func(s backup.Store, ctx context.Context, key string, r io.Reader) error {
				return s.Put(ctx, strings.ReplaceAll(key, " ", "-"), r)
			}},
			want: "odd keys are refused",
		},
		"lists one page": {
			store: faultyStore{list: func(o []backup.Object) []backup.Object { return o[:min(len(o), 30)] }},
			want:  "a long listing is complete",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			var recorder recordingTB
			tt.store.Store = dirstore.New(dirstore.Config{Dir: t.TempDir()})

			backuptest.Run(t.Context(), &recorder, tt.store, backuptest.Config{
				Prefix: "p/q", LargeObjectBytes: 2 << 20, ListedObjects: 32, PartSize: 64 << 10,
			})

			if tt.want == "" {
				require.Empty(t, recorder.failures)
				return
			}
			require.NotEmpty(t, recorder.failures)
			require.Contains(t, strings.Join(recorder.failures, "\n"), tt.want)
		})
	}
}

func TestRefusesUsedPrefix(t *testing.T) {
	store := dirstore.New(dirstore.Config{Dir: t.TempDir()})
	require.NoError(t, store.Put(t.Context(), "backuptest/mine", strings.NewReader("mine")))
	var recorder recordingTB

	backuptest.Run(t.Context(), &recorder, store, backuptest.Config{})

	require.Len(t, recorder.failures, 1)
	r, err := store.Get(t.Context(), "backuptest/mine")
	require.NoError(t, err)
	require.NoError(t, r.Close())
}

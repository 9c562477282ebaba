package backup_test

import (
	"bytes"
	"context"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

// memoryStore is a store without a disk, safe for concurrent use.
type memoryStore struct {
	mu      sync.Mutex
	objects map[string][]byte
	changed func(key string, n int, data []byte) []byte // what the nth Get of a key sees; nil: what is there
	gets    map[string]int
}

func newMemoryStore() *memoryStore {
	return &memoryStore{objects: map[string][]byte{}, gets: map[string]int{}}
}

// archiveKey returns the key of the archive beneath a prefix, or one that an archive may have.
func (m *memoryStore) archiveKey(prefix string) string {
	for _, key := range slices.Sorted(maps.Keys(m.objects)) {
		if strings.HasPrefix(key, prefix+"/archive") {
			return key
		}
	}
	return prefix + archiveKey
}

func (m *memoryStore) Put(ctx context.Context, key string, r io.Reader) error {
	if err := backup.CheckKey(key); err != nil {
		return err
	}
	data, err := io.ReadAll(r)
	if err == nil {
		err = ctx.Err()
	}
	if err != nil {
		return lifecycle.Wrap(err, "")
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, ok := m.objects[key]; ok {
		return lifecycle.Conflict.Errorf("%s exists", key)
	}
	m.objects[key] = data
	return nil
}

func (m *memoryStore) Get(_ context.Context, key string) (io.ReadCloser, error) {
	if err := backup.CheckKey(key); err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	data, ok := m.objects[key]
	if !ok {
		return nil, lifecycle.NotFound.Errorf("no object %s", key)
	}
	m.gets[key]++
	if m.changed != nil {
		data = m.changed(key, m.gets[key], data)
	}
	return io.NopCloser(bytes.NewReader(data)), nil
}

func (m *memoryStore) List(_ context.Context, prefix string) ([]backup.Object, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	var out []backup.Object
	for _, key := range slices.Sorted(maps.Keys(m.objects)) {
		if strings.HasPrefix(key, prefix) {
			out = append(out, backup.Object{Key: key, Size: int64(len(m.objects[key])), Modified: time.Unix(1, 0)})
		}
	}
	return out, nil
}

func (m *memoryStore) Delete(ctx context.Context, key string) error {
	if err := backup.CheckKey(key); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return lifecycle.Wrap(err, "")
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.objects, key)
	return nil
}

func (*memoryStore) Sealer() backup.Sealer { return nil }

// faultyStore is a store whose calls fail from the nth on, as after a crash. With late set, the nth
// call has its effect and only its response is lost.
type faultyStore struct {
	backup.Store
	mu    sync.Mutex
	after int
	late  bool
	calls int
}

// nextCallBehavior reports whether the call may have its effect, and whether it may respond.
func (f *faultyStore) nextCallBehavior() (effect, response bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls++
	return f.calls < f.after || f.late && f.calls == f.after, f.calls < f.after
}

var errDown = lifecycle.Unavailable.Errorf("the store is down")

func (f *faultyStore) Put(ctx context.Context, key string, r io.Reader) error {
	effect, response := f.nextCallBehavior()
	if !effect {
		_, _ = io.CopyN(io.Discard, r, 100) // dies in the middle
		return errDown
	}
	if err := f.Store.Put(ctx, key, r); err != nil || response {
		return err
	}
	return errDown
}

func (f *faultyStore) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	if _, response := f.nextCallBehavior(); !response {
		return nil, errDown
	}
	return f.Store.Get(ctx, key)
}

func (f *faultyStore) List(ctx context.Context, prefix string) ([]backup.Object, error) {
	if _, response := f.nextCallBehavior(); !response {
		return nil, errDown
	}
	return f.Store.List(ctx, prefix)
}

func (f *faultyStore) Delete(ctx context.Context, key string) error {
	effect, response := f.nextCallBehavior()
	if !effect {
		return errDown
	}
	if err := f.Store.Delete(ctx, key); err != nil || response {
		return err
	}
	return errDown
}

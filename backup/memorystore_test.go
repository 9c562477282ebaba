package backup_test

import (
	"bytes"
	"cmp"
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
	changed func(key string, n int, data []byte) []byte // if set, replaces the data of the nth Get of a key
	gets    map[string]int
}

func newMemoryStore() *memoryStore {
	return &memoryStore{objects: map[string][]byte{}, gets: map[string]int{}}
}

// archiveKey returns the key of the archive beneath a prefix, or the default key if it has none.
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

// faultyStore is a store whose calls fail from some point on, as after a crash.
type faultyStore struct {
	backup.Store
	mu            sync.Mutex
	failFrom      int  // number of the first call that fails, from 1
	losesResponse bool // that call takes effect, and only its response is lost
	calls         int
}

// nextCallBehavior reports whether the call may have its effect, and whether it may respond.
func (f *faultyStore) nextCallBehavior() (effect, response bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls++
	if f.calls == f.failFrom {
		return f.losesResponse, false
	}
	isUp := f.calls < f.failFrom
	return isUp, isUp
}

var errDown = lifecycle.Unavailable.Errorf("the store is down")

func (f *faultyStore) Put(ctx context.Context, key string, r io.Reader) error {
	effect, response := f.nextCallBehavior()
	if !effect {
		_, _ = io.CopyN(io.Discard, r, 100) // dies in the middle
		return errDown
	}

	err := f.Store.Put(ctx, key, r)
	if !response {
		return cmp.Or(err, errDown)
	}
	return err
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

	err := f.Store.Delete(ctx, key)
	if !response {
		return cmp.Or(err, errDown)
	}
	return err
}

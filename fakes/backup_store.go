package fakes

import (
	"bytes"
	"context"
	"io"
	"path"
	"sort"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

type storedObject struct {
	data     []byte
	modified time.Time
}

// The key and content of the store's ID object, as written by [backup.InitStore].
const (
	storeIDKey = "store-id"
	storeID    = "fake-store"
)

// Backups returns the cluster's object store, which already has an ID: see [backup.StoreID].
func (c *Cluster) Backups() backup.Store { return objectStore{c} }

type objectStore struct{ cluster *Cluster }

// hostOfBackupKey returns the node in a backup's key, "ncn-backups/<host>/…", for faults.
func hostOfBackupKey(key string) string {
	parts := strings.Split(key, "/")
	if len(parts) < 2 {
		return ""
	}
	return parts[1]
}

// stripRandomArchiveSuffix returns a key without the random part of an archive's name, so that
// equal runs have equal records.
func stripRandomArchiveSuffix(key string) string {
	dir, name := path.Split(key)
	if strings.HasPrefix(name, "archive-") && strings.HasSuffix(name, ".tar.zst") {
		name = "archive.tar.zst"
	}
	return dir + name
}

func (s objectStore) Put(ctx context.Context, key string, r io.Reader) error {
	if err := backup.CheckKey(key); err != nil {
		return err
	}
	data, err := io.ReadAll(r)
	if err != nil {
		return lifecycle.Wrap(err, "")
	}

	call := Call{Op: StorePut, Host: hostOfBackupKey(key), Writes: true, Detail: stripRandomArchiveSuffix(key)}
	return s.cluster.runCallUnderLock(ctx, call, func(*Call) error {
		if _, ok := s.cluster.objects[key]; ok {
			return lifecycle.Conflict.Errorf("%s exists", key)
		}
		s.cluster.objects[key] = storedObject{data, s.cluster.clock.Now()}
		return nil
	})
}

func (s objectStore) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	if err := backup.CheckKey(key); err != nil {
		return nil, err
	}

	var data []byte
	err := s.cluster.runCallUnderLock(ctx, Call{Op: StoreGet, Host: hostOfBackupKey(key)}, func(*Call) error {
		o, ok := s.cluster.objects[key]
		if !ok {
			return lifecycle.NotFound.Errorf("there is no object %s", key)
		}
		data = o.data
		return nil
	})
	if err != nil {
		return nil, err
	}
	return io.NopCloser(bytes.NewReader(data)), nil
}

func (s objectStore) List(ctx context.Context, prefix string) ([]backup.Object, error) {
	var list []backup.Object
	err := s.cluster.runCallUnderLock(ctx, Call{Op: StoreList, Host: hostOfBackupKey(prefix)}, func(*Call) error {
		for key, o := range s.cluster.objects {
			if strings.HasPrefix(key, prefix) {
				list = append(list, backup.Object{Key: key, Size: int64(len(o.data)), Modified: o.modified})
			}
		}
		return nil
	})

	sort.Slice(list, func(i, j int) bool { return list[i].Key < list[j].Key })
	return list, err
}

func (s objectStore) Delete(ctx context.Context, key string) error {
	if err := backup.CheckKey(key); err != nil {
		return err
	}

	call := Call{Op: StoreDelete, Host: hostOfBackupKey(key), Writes: true, Detail: stripRandomArchiveSuffix(key)}
	return s.cluster.runCallUnderLock(ctx, call, func(*Call) error {
		delete(s.cluster.objects, key)
		return nil
	})
}

// Sealer returns nil. To encrypt archives, see package agecrypt.
func (objectStore) Sealer() backup.Sealer { return nil }

// CorruptObjects flips a bit in the middle of every stored object whose key contains part, like a
// failing disk.
func (c clusterInternals) CorruptObjects(part string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for key, o := range c.objects {
		if strings.Contains(key, part) && len(o.data) > 0 {
			o.data = bytes.Clone(o.data)
			o.data[len(o.data)/2] ^= 1
			c.objects[key] = o
		}
	}
}

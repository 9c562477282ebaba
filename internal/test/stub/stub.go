// Package stub provides a run, a runner and a store for table tests of single conditions. Unlike
// the fakes, a stub can be put into any state. Stubs also serve the packages that cannot import
// fakes. They are not safe for concurrent use.
package stub

import (
	"context"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
)

// HostKey is the SSH host key of every node of a Runner.
const HostKey = "ssh-ed25519 AAAA"

// Runner returns the standard output of a command.
type Runner func(lifecycle.Command) (string, error)

// Run implements [lifecycle.Runner].
func (r Runner) Run(_ context.Context, _ lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	out, err := r(cmd)
	return lifecycle.Result{Stdout: []byte(out), HostKey: HostKey}, err
}

// SetHostKeys stores nothing.
func (Runner) SetHostKeys(context.Context, lifecycle.Node, []string) error { return nil }

// JumpHostBootIDs returns none.
func (Runner) JumpHostBootIDs(context.Context) []string { return nil }

// Store is a backup store in memory.
type Store struct {
	Objects                          map[string]string
	PutErr, GetErr, ReadErr, ListErr error
}

// The ID of a new Store, and its key.
const (
	StoreID    = "stub-store"
	StoreIDKey = "store-id"
)

// NewStore returns a store that has only its ID.
func NewStore() *Store { return &Store{Objects: map[string]string{StoreIDKey: StoreID}} }

// Put implements [backup.Store].
func (s *Store) Put(_ context.Context, key string, r io.Reader) error {
	if s.PutErr != nil {
		return s.PutErr
	}
	if _, exists := s.Objects[key]; exists {
		return lifecycle.Conflict
	}

	data, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	s.Objects[key] = string(data)
	return nil
}

// Get implements [backup.Store].
func (s *Store) Get(_ context.Context, key string) (io.ReadCloser, error) {
	data, exists := s.Objects[key]
	switch {
	case s.GetErr != nil:
		return nil, s.GetErr
	case !exists:
		return nil, lifecycle.NotFound
	case s.ReadErr != nil:
		r, w := io.Pipe()
		return r, w.CloseWithError(s.ReadErr)
	}
	return io.NopCloser(strings.NewReader(data)), nil
}

// List implements [backup.Store]. It returns the objects even with ListErr, like a partial listing.
func (s *Store) List(_ context.Context, prefix string) (objects []backup.Object, err error) {
	for _, key := range slices.Sorted(maps.Keys(s.Objects)) {
		if strings.HasPrefix(key, prefix) {
			objects = append(objects, backup.Object{Key: key})
		}
	}
	return objects, s.ListErr
}

// Delete implements [backup.Store].
func (s *Store) Delete(_ context.Context, key string) error {
	delete(s.Objects, key)
	return nil
}

// Sealer returns nil. To encrypt archives, see package agecrypt.
func (*Store) Sealer() backup.Sealer { return nil }

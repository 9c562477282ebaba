package gitsource

import (
	"bytes"
	"encoding/binary"
	"io"
	"slices"

	"github.com/go-git/go-git/v5/plumbing"
	"github.com/go-git/go-git/v5/plumbing/format/packfile"

	"github.com/ncnkit/lifecycle"
)

// object is an unpacked object of a repository.
type object struct {
	kind plumbing.ObjectType
	data []byte
}

// delta is an object that the pack stores as the difference from another object, its base.
type delta struct {
	offset int64
	data   []byte
}

// objectStore has the objects of a pack (gitformat-pack). Lookups use the computed hash, so a
// server cannot substitute an object.
type objectStore struct {
	budget   int64 // bytes that may still be unpacked
	byHash   map[plumbing.Hash]*object
	byOffset map[int64]*object
	// Deltas whose base has not been read yet, by the base's hash or position in the pack.
	pendingByHash   map[plumbing.Hash][]delta
	pendingByOffset map[int64][]delta
}

func corruptPackErrorf(format string, args ...any) error {
	return lifecycle.Unavailable.Errorf("the pack is broken: "+format+"; check the server", args...)
}

// readPack reads a pack in one pass. Sizes are checked before memory is allocated for them.
func readPack(r io.Reader, maxObjects int, budget int64) (*objectStore, error) {
	o := &objectStore{
		budget:          budget,
		byHash:          map[plumbing.Hash]*object{},
		byOffset:        map[int64]*object{},
		pendingByHash:   map[plumbing.Hash][]delta{},
		pendingByOffset: map[int64][]delta{},
	}

	in := packfile.NewScanner(r)
	_, count, err := in.Header()
	if err != nil {
		return nil, err
	}
	if int64(count) > int64(maxObjects) {
		return nil, lifecycle.Unavailable.Errorf(
			"the commit has %d objects, and %d are allowed: use a smaller repository"+
				" (in Go, see Config.MaxObjects)", count, maxObjects)
	}

	for range count {
		if err := o.readNextObject(in); err != nil {
			return nil, err
		}
	}
	return o, nil
}

// readNextObject reads one entry of the pack.
func (o *objectStore) readNextObject(in *packfile.Scanner) error {
	h, err := in.NextObjectHeader()
	if err != nil {
		return err
	}
	if err := o.chargeUnpackedBytes(h.Length); err != nil {
		return err
	}

	var content bytes.Buffer
	n, _, err := in.NextObject(&content) // no more than h.Length
	if err != nil {
		return err
	}
	if n != h.Length {
		return corruptPackErrorf("an object has %d bytes, and not %d", n, h.Length)
	}

	switch h.Type {
	case plumbing.CommitObject, plumbing.TreeObject, plumbing.BlobObject, plumbing.TagObject:
		return o.addAndResolveDeltas(h.Offset, &object{h.Type, content.Bytes()})
	case plumbing.OFSDeltaObject:
		return o.applyOrDeferDelta(o.byOffset[h.OffsetReference], delta{h.Offset, content.Bytes()}, func(d delta) {
			o.pendingByOffset[h.OffsetReference] = append(o.pendingByOffset[h.OffsetReference], d)
		})
	case plumbing.REFDeltaObject:
		return o.applyOrDeferDelta(o.byHash[h.Reference], delta{h.Offset, content.Bytes()}, func(d delta) {
			o.pendingByHash[h.Reference] = append(o.pendingByHash[h.Reference], d)
		})
	}
	return corruptPackErrorf("an object is of type %d", h.Type)
}

func (o *objectStore) chargeUnpackedBytes(n int64) error {
	if n < 0 || n > o.budget {
		return unpackLimitError()
	}
	o.budget -= n
	return nil
}

func unpackLimitError() error {
	return lifecycle.Unavailable.Errorf("the commit unpacks to too many bytes: use a smaller repository" +
		" (in Go, see Config.MaxUnpackedBytes)")
}

// applyOrDeferDelta applies a delta if its base is known, and otherwise calls wait.
func (o *objectStore) applyOrDeferDelta(base *object, d delta, wait func(delta)) error {
	if base == nil {
		wait(d)
		return nil
	}
	patched, err := o.applyDelta(base, d)
	if err != nil {
		return err
	}
	return o.addAndResolveDeltas(d.offset, patched)
}

func (o *objectStore) applyDelta(base *object, d delta) (*object, error) {
	baseSize, n := binary.Uvarint(d.data)
	if n <= 0 || baseSize != uint64(len(base.data)) {
		return nil, corruptPackErrorf("a delta does not match its base")
	}
	resultSize, n := binary.Uvarint(d.data[n:])
	if n <= 0 || resultSize > uint64(o.budget) {
		return nil, unpackLimitError()
	}
	if err := o.chargeUnpackedBytes(int64(resultSize)); err != nil {
		return nil, err
	}

	data, err := packfile.PatchDelta(base.data, d.data)
	if err != nil || uint64(len(data)) != resultSize {
		return nil, corruptPackErrorf("a delta cannot be applied: %v", err)
	}
	return &object{base.kind, data}, nil
}

// addAndResolveDeltas stores an object, and applies the deltas that waited for it. It uses a loop
// instead of recursion, because chains of deltas may be long.
func (o *objectStore) addAndResolveDeltas(offset int64, first *object) error {
	type placed struct {
		offset int64
		obj    *object
	}

	todo := []placed{{offset, first}}
	for len(todo) > 0 {
		p := todo[len(todo)-1]
		todo = todo[:len(todo)-1]
		hash := plumbing.ComputeHash(p.obj.kind, p.obj.data)
		o.byHash[hash] = p.obj
		o.byOffset[p.offset] = p.obj

		waiting := slices.Concat(o.pendingByHash[hash], o.pendingByOffset[p.offset])
		delete(o.pendingByHash, hash)
		delete(o.pendingByOffset, p.offset)

		for _, d := range waiting {
			patched, err := o.applyDelta(p.obj, d)
			if err != nil {
				return err
			}
			todo = append(todo, placed{d.offset, patched})
		}
	}
	return nil
}

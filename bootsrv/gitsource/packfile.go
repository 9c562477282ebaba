package gitsource

import (
	"bytes"
	"encoding/binary"
	"io"
	"slices"
	"strings"

	"github.com/go-git/go-git/v5/plumbing"
	"github.com/go-git/go-git/v5/plumbing/filemode"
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
	at   int64
	data []byte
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
func readPack(r io.Reader, most int, budget int64) (*objectStore, error) {
	o := &objectStore{
		budget: budget, byHash: map[plumbing.Hash]*object{}, byOffset: map[int64]*object{},
		pendingByHash: map[plumbing.Hash][]delta{}, pendingByOffset: map[int64][]delta{},
	}
	in := packfile.NewScanner(r)
	_, count, err := in.Header()
	if err != nil {
		return nil, err
	}
	if int64(count) > int64(most) {
		return nil, lifecycle.Unavailable.Errorf(
			"the commit has %d objects, and %d are allowed: use a smaller repository, "+
				"or raise Config.MaxObjects", count, most)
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
		return lifecycle.Unavailable.Errorf("the commit unpacks to too many bytes: use a smaller repository, " +
			"or raise Config.MaxUnpackedBytes")
	}
	o.budget -= n
	return nil
}

// applyOrDeferDelta applies a delta if its base is known, and otherwise calls wait.
func (o *objectStore) applyOrDeferDelta(base *object, d delta, wait func(delta)) error {
	if base == nil {
		wait(d)
		return nil
	}
	made, err := o.applyDelta(base, d)
	if err != nil {
		return err
	}
	return o.addAndResolveDeltas(d.at, made)
}

func (o *objectStore) applyDelta(base *object, d delta) (*object, error) {
	from, n := binary.Uvarint(d.data)
	if n <= 0 || from != uint64(len(base.data)) {
		return nil, corruptPackErrorf("a delta does not match its base")
	}
	to, n := binary.Uvarint(d.data[n:])
	if n <= 0 || to > uint64(o.budget) {
		return nil, o.chargeUnpackedBytes(-1)
	}
	if err := o.chargeUnpackedBytes(int64(to)); err != nil {
		return nil, err
	}
	data, err := packfile.PatchDelta(base.data, d.data)
	if err != nil || uint64(len(data)) != to {
		return nil, corruptPackErrorf("a delta cannot be applied: %v", err)
	}
	return &object{base.kind, data}, nil
}

// addAndResolveDeltas stores an object, and applies the deltas that waited for it.
// addAndResolveDeltas uses a loop instead of recursion, because chains of deltas may be long.
func (o *objectStore) addAndResolveDeltas(at int64, first *object) error {
	type placed struct {
		at int64
		o  *object
	}
	todo := []placed{{at, first}}
	for len(todo) > 0 {
		p := todo[len(todo)-1]
		todo = todo[:len(todo)-1]
		hash := plumbing.ComputeHash(p.o.kind, p.o.data)
		o.byHash[hash], o.byOffset[p.at] = p.o, p.o
		waiting := slices.Concat(o.pendingByHash[hash], o.pendingByOffset[p.at])
		delete(o.pendingByHash, hash)
		delete(o.pendingByOffset, p.at)
		for _, d := range waiting {
			made, err := o.applyDelta(p.o, d)
			if err != nil {
				return err
			}
			todo = append(todo, placed{d.at, made})
		}
	}
	return nil
}

const maxTags = 5 // in a chain of tags

// readFileAtCommit returns the content of a regular file. hash is that of a commit, or of a tag of
// one.
func (o *objectStore) readFileAtCommit(hash plumbing.Hash, path string, limit int64) ([]byte, error) {
	tree, err := o.resolveCommitTree(hash)
	if err != nil {
		return nil, err
	}
	parts := strings.Split(path, "/")
	for i, part := range parts {
		mode, at, err := o.findTreeEntry(tree, part)
		if err != nil {
			return nil, err
		}
		shown := strings.Join(parts[:i+1], "/")
		switch {
		case mode == filemode.Symlink || mode == filemode.Submodule:
			return nil, lifecycle.Denied.Errorf("%q is a link or a submodule, which are not followed: name a file",
				shown)
		case i == len(parts)-1 && mode.IsFile():
			return o.readBlob(at, shown, limit)
		case i == len(parts)-1 || mode != filemode.Dir:
			return nil, lifecycle.NotFound.Errorf("the commit has no file %q", path)
		}
		tree = at
	}
	return nil, lifecycle.NotFound.Errorf("the commit has no file %q", path)
}

func (o *objectStore) readBlob(hash plumbing.Hash, shown string, limit int64) ([]byte, error) {
	blob := o.byHash[hash]
	switch {
	case blob == nil || blob.kind == plumbing.BlobObject && int64(len(blob.data)) > limit:
		// The request's filter makes the server leave out files above the limit.
		return nil, lifecycle.Unavailable.Errorf(
			"%q is larger than %d bytes, or missing from the pack: reduce its size or raise the limit",
			shown, limit)
	case blob.kind != plumbing.BlobObject:
		return nil, corruptPackErrorf("%q is not a blob", shown)
	}
	return blob.data, nil
}

// resolveCommitTree follows tags to a commit, and returns its tree.
func (o *objectStore) resolveCommitTree(hash plumbing.Hash) (plumbing.Hash, error) {
	for range maxTags {
		found := o.byHash[hash]
		if found == nil {
			return hash, corruptPackErrorf("the object %s is missing", hash)
		}
		field := map[plumbing.ObjectType]string{
			plumbing.CommitObject: "tree ", plumbing.TagObject: "object ",
		}[found.kind]
		line, _, _ := strings.Cut(string(found.data[:min(len(found.data), 100)]), "\n")
		text, ok := strings.CutPrefix(line, field)
		if field == "" || !ok || !plumbing.IsHash(text) {
			return hash, lifecycle.NotFound.Errorf("%s is not a commit", hash)
		}
		if hash = plumbing.NewHash(text); found.kind == plumbing.CommitObject {
			return hash, nil
		}
	}
	return hash, lifecycle.NotFound.Errorf("%s is at the end of too long a chain of tags", hash)
}

// findTreeEntry finds a name in a tree. Each entry of a tree is: mode, space, name, NUL, 20 bytes
// of hash.
func (o *objectStore) findTreeEntry(tree plumbing.Hash, name string) (filemode.FileMode, plumbing.Hash, error) {
	found := o.byHash[tree]
	if found == nil || found.kind != plumbing.TreeObject {
		return 0, tree, corruptPackErrorf("the tree %s is missing", tree)
	}
	for rest := found.data; len(rest) > 0; {
		head, tail, ok := bytes.Cut(rest, []byte{0})
		mode, entry, named := strings.Cut(string(head), " ")
		if !ok || !named || len(tail) < len(tree) {
			return 0, tree, corruptPackErrorf("the tree %s cannot be read", tree)
		}
		if entry == name {
			m, err := filemode.New(mode)
			if err != nil {
				return 0, tree, corruptPackErrorf("the tree %s cannot be read", tree)
			}
			return m, plumbing.Hash(tail[:len(tree)]), nil
		}
		rest = tail[len(tree):]
	}
	return 0, tree, lifecycle.NotFound.Errorf("the commit has no %q where the URL names it", name)
}

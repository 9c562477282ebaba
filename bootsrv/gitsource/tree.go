package gitsource

import (
	"bytes"
	"strings"

	"github.com/go-git/go-git/v5/plumbing"
	"github.com/go-git/go-git/v5/plumbing/filemode"

	"github.com/ncnkit/lifecycle"
)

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
		mode, entry, err := o.findTreeEntry(tree, part)
		if err != nil {
			return nil, err
		}

		entryPath := strings.Join(parts[:i+1], "/")
		switch {
		case mode == filemode.Symlink || mode == filemode.Submodule:
			return nil, lifecycle.Denied.Errorf("%q is a link or a submodule, which are not followed: name a file",
				entryPath)
		case i == len(parts)-1 && mode.IsFile():
			return o.readBlob(entry, entryPath, limit)
		case i == len(parts)-1 || mode != filemode.Dir:
			return nil, lifecycle.NotFound.Errorf("the commit has no file %q", path)
		}
		tree = entry
	}
	return nil, lifecycle.NotFound.Errorf("the commit has no file %q", path)
}

func (o *objectStore) readBlob(hash plumbing.Hash, path string, limit int64) ([]byte, error) {
	blob := o.byHash[hash]
	if blob != nil && blob.kind != plumbing.BlobObject {
		return nil, corruptPackErrorf("%q is not a blob", path)
	}
	if blob == nil || int64(len(blob.data)) > limit {
		// The request's filter makes the server leave out files above the limit.
		return nil, lifecycle.Unavailable.Errorf(
			"%q is larger than %d bytes, or missing from the pack: reduce its size or raise the limit",
			path, limit)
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

		// The first line names the tree of a commit, or the target of a tag.
		var field string
		switch found.kind {
		case plumbing.CommitObject:
			field = "tree "
		case plumbing.TagObject:
			field = "object "
		}
		line, _, _ := strings.Cut(string(found.data[:min(len(found.data), 100)]), "\n")
		text, ok := strings.CutPrefix(line, field)
		if field == "" || !ok || !plumbing.IsHash(text) {
			return hash, lifecycle.NotFound.Errorf("%s is not a commit", hash)
		}

		hash = plumbing.NewHash(text)
		if found.kind == plumbing.CommitObject {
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

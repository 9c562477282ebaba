package staticpod

import (
	"context"
	"encoding/base64"
	"path"
	"slices"
	"strings"
	"unicode"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/output"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// entry is the output of pod-files.sh for a path. Links are followed. The zero entry is a missing
// path, a socket or a device.
type entry struct {
	isFile, isDir bool
	children      []string // absolute paths
	realPath      string   // with symbolic links resolved
	target        string   // absolute path, if the entry is a link to a file
	isInstalled   bool     // unchanged since the installation
	isPackaged    bool     // changed since the installation, but identical to a package's file
	data          []byte
}

// node reads and caches the files of a machine. After an error, all further files appear missing.
type node struct {
	machine      machine.Machine
	entries      map[string]*entry
	kubeletFlags map[string]string
	isStamped    bool // the node has a stamp file that marks the end of its installation
	size         int  // bytes in all responses, and in the paths derived from them
	err          error
}

func (n *node) read(ctx context.Context, name string) entry {
	n.fetch(ctx, name)
	return *n.entries[name]
}

// fetch reads several paths with one command.
func (n *node) fetch(ctx context.Context, names ...string) {
	var unread []string
	for _, name := range names {
		if n.entries[name] == nil {
			n.entries[name] = &entry{}
			unread = append(unread, name)
		}
	}
	unread = slices.DeleteFunc(unread, func(name string) bool {
		return !path.IsAbs(name) || strings.ContainsFunc(name, unicode.IsControl)
	})
	if n.err != nil || len(unread) == 0 {
		return
	}

	args := append([]string{n.machine.IdentityFile}, machine.PrefixWithCount(unread)...)
	out, err := output.Collect(ctx, n.machine.Run, machine.ScriptCommand("ncn.pod-files", args...))
	if err != nil {
		n.err = err
		return
	}

	n.size += len(out.Stdout)
	isComplete := n.parse(string(out.Stdout)) // the output may contain secrets, so errors must not quote it
	switch {
	case n.isTooLarge():
		n.err = lifecycle.Precondition.Errorf("the node's static pods reference too many files: %w; "+
			"check their manifests", output.ErrTooLarge)
	case !isComplete:
		n.err = lifecycle.Precondition.Errorf("the list of the node's static pods is incomplete; try again")
	}
}

const (
	maxEntries  = 100_000 // paths per search
	maxFileSize = 2 << 20 // bytes; pod-files.sh leaves out the content of files over 1 MiB
)

// isTooLarge reports whether the search has exceeded its limits. They apply to the whole search,
// because each response from the node can reference more files.
func (n *node) isTooLarge() bool { return n.size > output.MaxCollected || len(n.entries) > maxEntries }

// parse records the output of pod-files.sh, and reports whether it is complete.
func (n *node) parse(out string) bool {
	// A "file" or "dir" line starts an entry, and the following lines describe it.
	var name string
	current := &entry{}
	for line := range strings.SplitSeq(out, "\n") {
		if n.isTooLarge() {
			return false
		}
		switch key, value, _ := strings.Cut(line, " "); key {
		case "stamped":
			n.isStamped = true
		case "flag":
			flag, value, _ := strings.Cut(value, "=")
			n.kubeletFlags[flag] = value
		case "file", "dir":
			name = value
			current = &entry{isFile: key == "file", isDir: key == "dir"}
			n.entries[name] = current
		case "child":
			current.children = append(current.children, path.Join(name, value))
			n.size += len(name)
		case "real":
			current.realPath = value
		case "link":
			current.target = resolve(name, value)
			n.size += len(name)
		case "installed":
			current.isInstalled = true
		case "packaged":
			current.isPackaged = true
		case "data":
			var err error
			current.data, err = base64.StdEncoding.DecodeString(value)
			if err != nil {
				return false
			}
			if len(current.data) > maxFileSize {
				return false
			}
		case "end":
			return true
		}
	}
	return false
}

// resolve returns the absolute form of a path that appears in file.
func resolve(file, name string) string {
	if path.IsAbs(name) {
		return path.Clean(name)
	}
	return path.Join(path.Dir(file), name)
}

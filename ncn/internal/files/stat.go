package files

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// This file compares the files on a node with the entries of a manifest.

// fileStat is the output of checksums.sh for a path.
type fileStat struct {
	modeAndOwner string // MODE:UID:GID, with the mode in hexadecimal
	sum          string // checksum of the content, or of the target of a symbolic link
}

// isDir reports whether the path is a directory. The mode's first digit is the type; see inode(7).
func (f fileStat) isDir() bool { return strings.HasPrefix(f.modeAndOwner, "4") }

func (f fileStat) isFile() bool { return strings.HasPrefix(f.modeAndOwner, "8") }

// manifestPaths returns the paths of all entries of a manifest.
func manifestPaths(m backup.Manifest) []string {
	var all []string
	for _, e := range m.Entries {
		all = append(all, e.Path)
	}
	return all
}

// statPaths reads the state of these paths on the node. Missing paths are left out.
func (b Backup) statPaths(ctx context.Context, paths []string) (map[string]fileStat, error) {
	return b.statEntries(ctx, backup.Manifest{}, paths)
}

// statBatch is the number of paths per run of checksums.sh. Even with the longest paths, one batch
// stays within the output limit, so a backup of any size can be restored.
const statBatch = 20_000

// statEntries is like statPaths, with a timeout that allows for files as large as those in m.
func (b Backup) statEntries(ctx context.Context, m backup.Manifest, paths []string) (map[string]fileStat, error) {
	all := map[string]fileStat{}
	for batch := range slices.Chunk(paths, statBatch) {
		cmd := machine.ScriptCommand("ncn.checksums", machine.PrefixWithCount(batch)...)
		listing, err := b.examineFiles(ctx, stallTimeout(m), cmd)
		if err != nil {
			return nil, err
		}
		if err := addStats(all, batch, listing); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// addStats parses the output of checksums.sh into all. It copies only the requested entries, so
// that a node cannot exhaust the controller's memory over many batches.
func addStats(all map[string]fileStat, paths []string, listing string) error {
	const maxStatLength = 128 // a mode, two IDs and a SHA-256 sum
	isRequested := map[string]bool{}
	for _, name := range paths {
		isRequested[name] = true
	}

	for line := range strings.Lines(listing) {
		modeAndOwner, rest, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		sum, name, _ := strings.Cut(rest, " ")
		if modeAndOwner == "absent" || !isRequested[name] {
			continue
		}
		if len(modeAndOwner)+len(sum) > maxStatLength {
			return lifecycle.Precondition.Errorf("the checksum of /%s is malformed; check sha256sum on the node", name)
		}
		all[strings.Clone(name)] = fileStat{strings.Clone(modeAndOwner), strings.Clone(sum)}
	}
	return nil
}

// firstPathDifferingFromManifest returns the first path that differs from the manifest, or "".
func firstPathDifferingFromManifest(m backup.Manifest, onNode map[string]fileStat) string {
	expected := expectedStats(m)
	for _, e := range m.Entries {
		if onNode[e.Path] != expected[e.Path] {
			return e.Path
		}
	}
	return ""
}

// expectedStats returns what checksums.sh prints for the restored entries of a manifest.
func expectedStats(m backup.Manifest) map[string]fileStat {
	expected := map[string]fileStat{}
	for _, e := range m.Entries {
		modeAndOwner := func(kind uint32) string { return fmt.Sprintf("%x:%d:%d", kind|uint32(e.Mode), e.UID, e.GID) }
		switch e.Type { // the type is the first digit of the mode; see inode(7)
		case backup.File:
			expected[e.Path] = fileStat{modeAndOwner(0x8000), e.SHA256}
		case backup.Dir:
			expected[e.Path] = fileStat{modeAndOwner(0x4000), "-"}
		case backup.FIFO:
			expected[e.Path] = fileStat{modeAndOwner(0x1000), "-"}
		case backup.Symlink:
			expected[e.Path] = fileStat{modeAndOwner(0xa000), fmt.Sprintf("%x", sha256.Sum256([]byte(e.Link)))}
		case backup.Hardlink:
			expected[e.Path] = expected[e.Link]
		}
	}
	return expected
}

// findDifferingPath returns the first path on the node that differs from the manifest, or "".
func (b Backup) findDifferingPath(ctx context.Context, m backup.Manifest) (string, error) {
	onNode, err := b.statEntries(ctx, m, manifestPaths(m))
	if err != nil {
		return "", err
	}
	return firstPathDifferingFromManifest(m, onNode), nil
}

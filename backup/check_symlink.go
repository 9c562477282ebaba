package backup

import (
	"path"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/pathtree"
)

// checkCompletenessAndSymlinks makes the checks that need all entries.
func (v *tarValidator) checkCompletenessAndSymlinks() error {
	if v.compareEntries && len(v.entries) < len(v.wantEntries) {
		return preconditionErrorf("the archive ends after %d entries, the manifest lists %d: %q is missing",
			len(v.entries), len(v.wantEntries), v.wantEntries[len(v.entries)].Path)
	}

	for _, e := range v.entries {
		if e.Type != Symlink || v.allowsLink(e) {
			continue
		}
		inside, err := v.resolvesInsideArchive(e)
		if err != nil {
			return err
		}
		if !inside && !v.isLinkTargetAllowed(e) {
			refusal := preconditionErrorf("%q is a symbolic link to %.200q, which is not in the archive; "+
				"back up its target too, or allow it with backup.AllowLinksTo", e.Path, e.Link)
			return lifecycle.WrapOption(refusal, "backup.AllowLinksTo")
		}
	}
	return nil
}

// resolvesInsideArchive follows a symbolic link as the kernel would if the archive were the root
// directory, and reports whether it leads to an entry of the archive.
func (v *tarValidator) resolvesInsideArchive(e Entry) (bool, error) {
	current, pending := splitSymlinkTarget(e)
	for hops := 0; len(pending) > 0; {
		v.symlinkLookups++
		if v.symlinkLookups > maxSymlinkLookups {
			return false, preconditionErrorf("the symbolic links of the archive take too long to follow")
		}

		part := pending[0]
		pending = pending[1:]
		if part == "" || part == "." {
			continue
		}
		if part == ".." && current == "." {
			return false, preconditionErrorf("%q is a symbolic link out of the archive: %.200q", e.Path, e.Link)
		}

		current = path.Join(current, part)
		if current == "." {
			continue
		}
		i, ok := v.index[current]
		if !ok {
			return false, nil
		}
		if i == impliedDir || v.entries[i].Type == Dir || len(pending) == 0 {
			continue
		}

		hops++
		if v.entries[i].Type != Symlink || hops > maxSymlinkHops {
			return false, nil
		}
		var target []string
		current, target = splitSymlinkTarget(v.entries[i])
		pending = append(target, pending...)
	}
	return current != "." || !path.IsAbs(e.Link), nil // "/" is the node's whole file system
}

// splitSymlinkTarget returns the directory where a symbolic link starts, and the names of its
// target.
func splitSymlinkTarget(e Entry) (from string, names []string) {
	if path.IsAbs(e.Link) {
		return ".", strings.Split(e.Link, "/")
	}
	return path.Dir(e.Path), strings.Split(e.Link, "/")
}

// isLinkTargetAllowed reports whether AllowLinksTo permits the link's target. The target is
// compared as text, because files outside the archive are unknown: a target with ".." after another
// name is not allowed.
func (v *tarValidator) isLinkTargetAllowed(e Entry) bool {
	descent := strings.TrimLeft(e.Link, "./")
	if slices.Contains(strings.Split(descent, "/"), "..") {
		return false
	}

	target := e.Link
	if !path.IsAbs(target) {
		target = "/" + path.Join(path.Dir(e.Path), target)
	}
	target = path.Clean(target)

	for _, dir := range v.linksTo {
		if pathtree.IsWithin(target, dir) {
			return true
		}
	}
	return false
}

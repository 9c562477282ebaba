package rpmtar

import (
	"fmt"
	"path"
	"strings"
	"unicode"
)

// checkSafeToExtract returns an error if the tar could write outside of its target directory, or if
// the files are too large.
func (l *fileList) checkSafeToExtract(limit int64) error {
	var total int64
	checkedDirs := map[string]bool{}
	for i := range l.files {
		f := &l.files[i]
		if f.ghost {
			continue
		}

		switch f.mode & modeType {
		case modeFile:
			if f.links == nil || f.links.last == i {
				total += f.size // cannot overflow: both are at most limit
			}
		case modeLink:
			if err := l.checkSymlinkTarget(f.name, f.link); err != nil {
				return err
			}
			f.size = int64(len(f.link))
		case modeDir:
			f.size = 0
		default:
			return fmt.Errorf("%q is not a file, directory or symbolic link (mode %o): devices are not unpacked",
				f.name, f.mode)
		}
		if total > limit {
			return fmt.Errorf("its files have more than %d bytes (in Go, Config.MaxBytes)", limit)
		}

		for dir := parentDir(f.name); dir != "" && !checkedDirs[dir]; dir = parentDir(dir) {
			checkedDirs[dir] = true
			if k, ok := l.byName[dir]; ok && !l.files[k].ghost && l.files[k].mode&modeType != modeDir {
				return fmt.Errorf("%q is below %q, which is not a directory", f.name, dir)
			}
		}
	}
	return nil
}

// parentDir returns the directory of a clean relative name, or "" if that is the root.
func parentDir(name string) string { return name[:max(strings.LastIndexByte(name, '/'), 0)] }

// safeRelativePath returns a clean name relative to the root, or an error for an unsafe name.
func safeRelativePath(name string) (string, error) {
	if strings.ContainsFunc(name, unicode.IsControl) {
		return "", fmt.Errorf("the name %q has control characters", name)
	}
	if strings.Count(name, "/") > maxDepth {
		return "", fmt.Errorf("the name %.100q is deeper than %d directories", name, maxDepth)
	}
	for part := range strings.SplitSeq(name, "/") {
		if part == ".." {
			return "", fmt.Errorf("the name %q leads out of the root", name)
		}
	}
	return strings.TrimPrefix(path.Clean("/"+name), "/"), nil
}

// checkSymlinkTarget returns an error if a symbolic link leaves the root, directly or through other
// links of the package.
func (l *fileList) checkSymlinkTarget(name, target string) error {
	if target == "" || strings.ContainsFunc(target, unicode.IsControl) {
		return fmt.Errorf("%q links to the invalid name %q", name, target)
	}

	resolved := strings.Split(name, "/")
	resolved = resolved[:len(resolved)-1]
	if strings.HasPrefix(target, "/") {
		resolved = nil
	}

	linked := false // a part of the target is a link itself, so the directory of a following ".." is unknown
	for part := range strings.SplitSeq(target, "/") {
		switch part {
		case "", ".":
		case "..":
			if len(resolved) == 0 || linked {
				return fmt.Errorf("%q links to %q, which leads out of the root", name, target)
			}
			resolved = resolved[:len(resolved)-1]
		default:
			resolved = append(resolved, part)
			if len(resolved) > maxDepth {
				return fmt.Errorf("%q links deeper than %d directories", name, maxDepth)
			}
			if k, ok := l.byName[strings.Join(resolved, "/")]; ok && l.files[k].mode&modeType == modeLink {
				linked = true
			}
		}
	}
	return nil
}

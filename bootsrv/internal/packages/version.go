package packages

import (
	"cmp"
	"strings"
)

// versionMarks are the signs that start a pre-release (~) or a post-release snapshot (^).
var versionMarks = []struct {
	sign  string
	atEnd int // result of comparing the mark with the end of a version
}{
	{sign: "~", atEnd: -1},
	{sign: "^", atEnd: 1},
}

// compareVersions compares versions like rpm (rpmvercmp, rpm-version(7)). Versions are split into
// numbers and words. Numbers are compared as numbers, and are newer than words. The sign ~ sorts
// before everything, even the end, and ^ directly after the end.
func compareVersions(a, b string) int {
	for a != "" || b != "" {
		a, b = strings.TrimLeftFunc(a, isVersionSeparator), strings.TrimLeftFunc(b, isVersionSeparator)
		for _, mark := range versionMarks {
			restA, hasA := strings.CutPrefix(a, mark.sign)
			restB, hasB := strings.CutPrefix(b, mark.sign)
			switch {
			case hasA && hasB:
				return compareVersions(restA, restB)
			case hasA:
				return compareTildeOrCaret(b, mark.atEnd)
			case hasB:
				return -compareTildeOrCaret(a, mark.atEnd)
			}
		}
		if a == "" || b == "" {
			break
		}

		isPart := isLetter
		if isDigit(rune(a[0])) {
			isPart = isDigit
		}
		if isDigit(rune(a[0])) != isDigit(rune(b[0])) {
			return cmp.Compare(leadingDigitRank(a), leadingDigitRank(b))
		}

		var partA, partB string
		partA, a = cutLeadingRun(a, isPart)
		partB, b = cutLeadingRun(b, isPart)
		if isDigit(rune(partA[0])) {
			partA, partB = strings.TrimLeft(partA, "0"), strings.TrimLeft(partB, "0")
			if c := cmp.Compare(len(partA), len(partB)); c != 0 {
				return c
			}
		}
		if c := strings.Compare(partA, partB); c != 0 {
			return c
		}
	}
	return cmp.Compare(len(a), len(b)) // the longer one is newer
}

// compareTildeOrCaret compares a version that begins with ~ or ^ with another version that does
// not. The result is atEnd if other has ended, and otherwise -1.
func compareTildeOrCaret(other string, atEnd int) int {
	if other == "" {
		return atEnd
	}
	return -1
}

func leadingDigitRank(s string) int {
	if isDigit(rune(s[0])) {
		return 1
	}
	return 0
}

func cutLeadingRun(s string, is func(rune) bool) (part, rest string) {
	i := strings.IndexFunc(s, func(r rune) bool { return !is(r) })
	if i < 0 {
		return s, ""
	}
	return s[:i], s[i:]
}

func isDigit(r rune) bool { return r >= '0' && r <= '9' }

func isLetter(r rune) bool { return r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' }

func isVersionSeparator(r rune) bool { return !isDigit(r) && !isLetter(r) && r != '~' && r != '^' }

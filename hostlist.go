package lifecycle

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// maxExpandedHosts bounds the memory that a mistyped range can take.
const maxExpandedHosts = 100_000

const maxNameLength = 253 // of a DNS name

var errNameTooLong = fmt.Errorf("a name is too long: must have at most %d characters", maxNameLength)

// ExpandHosts expands host lists into names, in the order given. The syntax is that of Slurm's
// "scontrol show hostnames": "ncn-w[001-003,7],ncn-m001". A number is padded with zeros to the
// width of the range's first number. A name may have several ranges; the last one varies fastest.
// Commas and white space separate the names. Duplicates and case are kept, and names are not
// checked: see [CheckName].
//
// A list without names, a malformed or descending range, a name of more than 253 bytes, and more
// than 100,000 names are [Invalid].
func ExpandHosts(lists ...string) ([]string, error) {
	var hosts []string
	for _, list := range lists {
		patterns := splitHostList(list)
		if len(patterns) == 0 {
			return nil, Invalid.Errorf("host list %.80q is empty: name a host", list)
		}
		for _, pattern := range patterns {
			names, err := expandHostPattern(pattern, maxExpandedHosts-len(hosts))
			if err != nil {
				return nil, Invalid.Errorf("host list %.80q: %w", list, err)
			}
			hosts = append(hosts, names...)
		}
	}
	return hosts, nil
}

// splitHostList splits a list at the commas and white space outside of brackets.
func splitHostList(list string) (patterns []string) {
	start, inRange := 0, false
	for i, c := range list {
		switch {
		case c == '[' || c == ']':
			inRange = c == '['
		case isListSeparator(c) && !inRange:
			patterns = append(patterns, list[start:i])
			start = i + utf8.RuneLen(c)
		}
	}
	return slices.DeleteFunc(append(patterns, list[start:]), func(pattern string) bool { return pattern == "" })
}

func isListSeparator(c rune) bool { return c == ',' || unicode.IsSpace(c) }

func expandHostPattern(pattern string, limit int) ([]string, error) {
	if len(pattern) > 4096 {
		return nil, fmt.Errorf("a name has %d characters: must have at most 4096", len(pattern))
	}

	names := []string{""}
	for rest := pattern; rest != ""; {
		text, after, opened := strings.Cut(rest, "[")
		ranges, after, closed := strings.Cut(after, "]")
		if opened != closed || strings.Contains(text, "]") {
			return nil, fmt.Errorf("the brackets of %.80q do not match", pattern)
		}

		numbers := []string{""}
		if opened {
			var err error
			if numbers, err = expandNumberRanges(ranges); err != nil {
				return nil, err
			}
		}
		if len(numbers) > limit/len(names) {
			return nil, fmt.Errorf("there are more than %d names", maxExpandedHosts)
		}

		var longer []string
		for _, name := range names {
			for _, number := range numbers {
				if len(name)+len(text)+len(number) > maxNameLength {
					return nil, errNameTooLong
				}
				longer = append(longer, name+text+number)
			}
		}
		names = longer
		rest = after
	}
	return names, nil
}

// expandNumberRanges returns the numbers of "001-003,7".
func expandNumberRanges(ranges string) (numbers []string, err error) {
	for part := range strings.SplitSeq(strings.TrimRightFunc(ranges, isListSeparator), ",") {
		part = strings.TrimSpace(part)
		low, high, isRange := strings.Cut(part, "-")
		if !isRange {
			high = low
		}
		first, lowErr := strconv.ParseUint(low, 10, 32)
		last, highErr := strconv.ParseUint(high, 10, 32)
		if lowErr != nil || highErr != nil || first > last {
			return nil, fmt.Errorf("%.40q is not a range: use the form 001-003", part)
		}
		if len(low) > maxNameLength {
			return nil, errNameTooLong
		}
		if uint64(len(numbers))+last-first >= maxExpandedHosts {
			return nil, fmt.Errorf("there are more than %d names", maxExpandedHosts)
		}

		for n := first; n <= last; n++ {
			numbers = append(numbers, fmt.Sprintf("%0*d", len(low), n))
		}
	}
	return numbers, nil
}

package journal

import (
	"bytes"
	"io"
	"regexp"
)

// maxLineBytes limits the lines that are written. Older versions had no limit, so longer records
// are still read.
const maxLineBytes = 32 << 20

var recordStart = regexp.MustCompile(`^[0-9a-f]{8} \{`)

// isOverlongGarbage reports whether an unterminated line is too long to be a torn line, and cannot
// be the start of a long record. JSON contains no zero bytes.
func isOverlongGarbage(line []byte) bool {
	if len(line) <= maxLineBytes {
		return false
	}
	return !recordStart.Match(line) || bytes.IndexByte(line, 0) >= 0
}

// readUntilDamage is [io.ReadAll], but stops soon after the first damaged line, so that garbage
// cannot exhaust the memory. The caller finds the same damage when it parses the result.
func readUntilDamage(r io.Reader) ([]byte, error) {
	const step = 4 << 20
	var data bytes.Buffer
	for intact := int64(0); ; {
		n, err := data.ReadFrom(io.LimitReader(r, step))
		if err != nil || n < step {
			return data.Bytes(), err
		}

		size, damage := parseLines("", data.Bytes()[intact:], func(int64, []byte) error { return nil })
		if damage != nil {
			return data.Bytes(), nil //nolint:nilerr // the caller reports it, with its position
		}
		intact += size
	}
}

// Package textfile reads the text files that users write, and resolves the paths in them.
package textfile

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Decode returns data without its byte order mark, and converted to UTF-8 if the mark is that of
// UTF-16. Windows programs write both. Data without a mark is unchanged.
func Decode(data []byte) []byte {
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), data) // bad UTF-16 becomes U+FFFD
	return text
}

// MaxSize is the size of the largest file that [Read] accepts, in bytes.
const MaxSize = 4 << 20

// Read is [os.ReadFile] followed by [Decode], for a file of at most [MaxSize] bytes.
func Read(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	data, err := io.ReadAll(io.LimitReader(file, MaxSize+1))
	if len(data) > MaxSize {
		return nil, fmt.Errorf("%s is larger than %d MiB: check that it is the right file", path, MaxSize>>20)
	}
	return Decode(data), err
}

// shellExpansion matches what a shell would replace in a path: ~, ~USER/ and variables.
var shellExpansion = regexp.MustCompile(`^~(.*/|$)|\$[{(A-Za-z_]`)

// ResolvePath returns the path that a file in dir refers to. It expands a leading ~/, and leaves an
// empty path empty. Variables and ~USER are an error, unless a file has that literal name. The
// error begins with the path.
func ResolvePath(dir, path string) (string, error) {
	rest, isInHome := strings.CutPrefix(path, "~/")
	if isInHome {
		var err error
		if dir, err = os.UserHomeDir(); err != nil {
			return "", fmt.Errorf("%s: %w", path, err)
		}
	}
	resolved, isRelative := rest, path != "" && !filepath.IsAbs(path)
	if isRelative {
		resolved = filepath.Join(dir, rest)
	}

	// Variables differ between a timer and an operator's shell, so expanding them could give the
	// two different journals, and thus different locks.
	if shellExpansion.MatchString(rest) {
		if _, err := os.Lstat(resolved); err != nil {
			return "", fmt.Errorf("%s does not exist, and variables and ~USER are not expanded: "+
				"write the full path, or begin it with ~/", path)
		}
	}
	return resolved, nil
}

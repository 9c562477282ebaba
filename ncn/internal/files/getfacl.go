package files

import (
	"bufio"
	"regexp"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle/internal/tarfile"
)

// BusyBox's tar omits ACLs, and stores their mask as the group's permissions. So backup.sh sends
// the output of getfacl ahead of such an archive, between this line and a line with a dot.
const aclPreamble = "ACLs of the archive\n"

// maxACLBytes keeps a node from exhausting the controller's memory.
const maxACLBytes = 32 << 20

var getfaclEscapePattern = regexp.MustCompile(`\\(\\|[0-3][0-7][0-7])`)

// readACLPreamble returns the ACLs that precede an archive, if any, by path relative to /.
func readACLPreamble(r *bufio.Reader) (map[string]tarfile.Attributes, error) {
	all := map[string]tarfile.Attributes{}
	if start, _ := r.Peek(len(aclPreamble)); string(start) != aclPreamble {
		return all, nil
	}

	var entries []string
	var name string
	for size := 0; size < maxACLBytes; {
		data, err := r.ReadSlice('\n')
		if err != nil {
			break
		}
		size += len(data)

		line := strings.TrimSuffix(string(data), "\n")
		switch file, isName := strings.CutPrefix(line, "# file: /"); {
		case isName:
			name, entries = getfaclEscapePattern.ReplaceAllStringFunc(file, unescapeByte), nil
		case line == ".":
			return all, nil
		case line == "":
			all[name], entries = tarfile.ParseTextACLs(entries), nil
		case strings.Count(line, ":") >= 2:
			entries = append(entries, line)
		}
	}
	return nil, errStrayBytes
}

func unescapeByte(escape string) string {
	value, _ := strconv.Unquote(`"` + escape + `"`)
	return value
}

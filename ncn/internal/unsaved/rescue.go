package unsaved

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/output"
	"github.com/ncnkit/lifecycle/internal/pathtree"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// This file selects the files of a rescue copy: unpackaged files that are erased without asking.

// The limits of one location in a rescue copy.
const (
	maxRescueBytes = 10 << 30
	maxRescueFiles = 250_000
)

// logDir is cut down to the limits instead of being a loss, because logs pile up on healthy nodes.
const logDir = "/var/log"

// Rescue describes the rescue copy that a plan takes.
type Rescue struct {
	Scope
	// TooLarge are the locations that exceed the limits, sorted by path.
	TooLarge []Location `json:"tooLarge,omitempty"`
	// Gap says why the copy would miss other files, or is empty.
	Gap string `json:"gap,omitempty"`
}

// Listing has the candidates for a rescue copy.
type Listing struct {
	// Gap says why files are missing from the listing, or is empty.
	Gap     string
	entries []entry // each directory precedes its contents
}

type entry struct {
	path     string
	isFile   bool
	bytes    int64
	modified int64         // in seconds since 1970
	age      time.Duration // since its content or inode changed, by the node's clock
}

// ListRescueFiles lists the node's candidates outside the scope. A failure on the node is the
// listing's Gap. An error means that the script could not be run, or that ctx has ended.
func ListRescueFiles(ctx context.Context, m machine.Machine, scope Scope) (Listing, error) {
	limited, cancel := context.WithTimeout(ctx, scanTimeout)
	defer cancel()

	cmd := machine.ScriptCommand("ncn.rescue-list", machine.PrefixWithCount(scope.rescuePatterns())...)
	out, err := output.Collect(limited, m.Run, cmd)

	listing := parseListing(string(out.Stdout))
	switch {
	case err == nil:
	case limited.Err() != nil:
		listing.Gap = "listing the files timed out"
	case errors.As(err, new(*lifecycle.ExitError)):
		listing.Gap = printable.SanitizeLine(lifecycle.CauseText(err), 300)
	default:
		return Listing{}, fmt.Errorf("cannot list the files for the rescue copy: %w", err)
	}
	return listing, ctx.Err()
}

// parseListing parses the output of rescue-list.sh.
func parseListing(text string) (l Listing) {
	var now int64
	end := "the listing of the files is incomplete"
	for line := range strings.Lines(text) {
		line = strings.TrimSuffix(line, "\n")
		word, rest, _ := strings.Cut(line, " ")
		switch word {
		case "now":
			now, _ = strconv.ParseInt(rest, 10, 64)
		case "complete", "error":
			end = rest
		default:
			e, problem := parseEntry(line, now)
			l.Gap = cmp.Or(l.Gap, problem)
			if problem == "" && e.path != "/" {
				l.entries = append(l.entries, e)
			}
		}
	}
	l.Gap = printable.SanitizeLine(strings.ToValidUTF8(cmp.Or(end, l.Gap), "?"), 300)
	return l
}

// entryDetails matches what precedes the path in a line: "TYPE BYTES MTIME CTIME ".
var entryDetails = regexp.MustCompile(`^([fld]) (\d+) (-?\d+) (-?\d+) $`)

// parseEntry returns an entry, or why the copy cannot have it.
func parseEntry(line string, now int64) (e entry, problem string) {
	details, name, hasName := strings.Cut(line, "/")
	fields := entryDetails.FindStringSubmatch(details)
	if fields == nil || !hasName || len(name) >= maxLocationLength {
		return entry{}, fmt.Sprintf("the listing of the files has the invalid line %.100q", line)
	}
	if strings.Contains(name, "\x01") {
		return entry{}, fmt.Sprintf("the name %.200q contains a newline", "/"+strings.ReplaceAll(name, "\x01", "\n"))
	}

	e = entry{path: line[len(details):], isFile: fields[1] == "f"}
	if e.isFile {
		e.bytes, _ = strconv.ParseInt(fields[2], 10, 64)
	}
	e.modified, _ = strconv.ParseInt(fields[3], 10, 64)
	changed, _ := strconv.ParseInt(fields[4], 10, 64)
	e.age = time.Duration(now-changed) * time.Second
	return e, ""
}

// ListTooLarge returns the locations that exceed the limits, other than the logs.
func (l Listing) ListTooLarge() (tooLarge []Location) {
	sizes := map[string]Location{}
	for _, e := range l.entries {
		at := strings.ToValidUTF8(LocationOf(e.path), "?")
		sizes[at] = Location{Path: at, Files: sizes[at].Files + 1, Bytes: sizes[at].Bytes + e.bytes}
	}
	for _, at := range slices.Sorted(maps.Keys(sizes)) {
		if at != logDir && !sizes[at].fitsRescueCopy() {
			tooLarge = append(tooLarge, sizes[at])
		}
	}
	return tooLarge
}

func (l Location) fitsRescueCopy() bool {
	return l.Bytes <= maxRescueBytes && l.Files <= maxRescueFiles
}

// Select returns the absolute paths to copy, and how many logs it has left out because the newer
// ones have used up the limits.
func (l Listing) Select() (paths []string, omittedLogs int) {
	var logs []entry
	for _, e := range l.entries {
		if e.isFile && pathtree.IsWithin(e.path, logDir) {
			logs = append(logs, e)
		} else {
			paths = append(paths, e.path)
		}
	}

	slices.SortStableFunc(logs, func(a, b entry) int { return cmp.Compare(b.modified, a.modified) })
	var selected Location
	for _, e := range logs {
		grown := Location{Files: selected.Files + 1, Bytes: selected.Bytes + e.bytes}
		if !grown.fitsRescueCopy() {
			omittedLogs++
			continue
		}
		selected = grown
		paths = append(paths, e.path)
	}
	return paths, omittedLogs
}

// FindEdited returns a file that has changed within the period, or "". It ignores the parts of
// /var where programs write all the time.
func (l Listing) FindEdited(period time.Duration) string {
	for _, e := range l.entries {
		if e.isFile && e.age < period.Truncate(time.Second) && !isWrittenByPrograms(e.path) {
			return e.path
		}
	}
	return ""
}

func isWrittenByPrograms(name string) bool {
	isInside := func(dir string) bool { return pathtree.IsWithin(name, dir) }
	busyDirs := []string{"/var/lib", logDir, "/var/mail", "/var/spool"}
	return slices.ContainsFunc(busyDirs, isInside) && !isInside("/var/spool/cron")
}

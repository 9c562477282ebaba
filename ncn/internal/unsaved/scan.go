package unsaved

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/output"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

const (
	// scanTimeout ends a scan that hangs, for example at the mount point of a dead NFS server.
	scanTimeout = 3 * time.Minute
	// maxLocations keeps a report small enough for the journal.
	maxLocations = 1000
	// maxLocationLength is Linux's PATH_MAX.
	maxLocationLength = 4096
)

// Scan lists the node's files outside the scope. The report is incomplete if the script fails or
// times out on the node. An error means that the script could not be run, or that ctx has ended.
func Scan(ctx context.Context, m machine.Machine, scope Scope) (Report, error) {
	if scope.SkipsEverything() {
		return Report{}, nil
	}
	limited, cancel := context.WithTimeout(ctx, scanTimeout)
	defer cancel()

	cmd := machine.ScriptCommand("ncn.unsaved", machine.PrefixWithCount(scope.patterns())...)
	out, err := output.Collect(limited, m.Run, cmd)

	report := parseReport(string(out.Stdout))
	report.Scope = scope
	if err == nil {
		return report, nil
	}
	report.Complete = false
	if errors.As(err, new(*lifecycle.ExitError)) || limited.Err() != nil {
		return report, ctx.Err()
	}
	return report, fmt.Errorf("cannot scan the node for unsaved files: %w", err)
}

// locationLine matches "FILES BYTES PATH\tLARGEST_FILE".
var locationLine = regexp.MustCompile(`^(\d+) (\d+) (/[^\t]+)\t(/.+)\n$`)

// parseReport parses the output of unsaved.sh.
func parseReport(listing string) (r Report) {
	// JSON would change invalid UTF-8, and the ID of an accepted loss would then never match.
	lines := slices.Collect(strings.Lines(strings.ToValidUTF8(listing, "?")))
	if last := len(lines) - 1; last >= 0 && lines[last] == "complete\n" {
		lines = lines[:last]
		r.Complete = true
	}

	for _, line := range lines {
		fields := locationLine.FindStringSubmatch(line)
		if fields == nil || len(fields[3]) > maxLocationLength {
			r.Complete = false
			continue
		}
		l := Location{Path: fields[3]}
		l.Files, _ = strconv.Atoi(fields[1])
		l.Bytes, _ = strconv.ParseInt(fields[2], 10, 64)
		if name, ok := strings.CutPrefix(fields[4], l.Path+"/"); ok {
			l.Largest = fmt.Sprintf("%.200s", name)
		}
		r.add(l)
		if len(r.Locations) > maxLocations {
			r.Locations = r.Locations[:maxLocations]
			r.Complete = false
		}
	}
	return r
}

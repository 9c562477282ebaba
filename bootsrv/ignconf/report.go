package ignconf

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/coreos/ignition/v2/butane/config/common"
	ignerrors "github.com/coreos/ignition/v2/config/shared/errors"
	"github.com/coreos/vcontext/report"

	"github.com/ncnkit/lifecycle/internal/printable"
)

// warningsFromReport returns the entries of a report that are not fatal.
func warningsFromReport(r report.Report) []string {
	var found []string
	for _, e := range r.Entries {
		if !e.Kind.IsFatal() {
			found = append(found, formatReportEntry(e))
		}
	}
	return found
}

// formatReportEntry formats an entry as one line: "line 7, column 5, storage.files.0: unused key".
func formatReportEntry(e report.Entry) string {
	if e.Message == common.ErrNoFilesDir.Error() {
		e.Message = "only a config in the boot server's own directory can include local files: " +
			"translate it first with butane --files-dir, and serve the result"
	}

	var where []string
	if p := e.Marker.StartP; p != nil && p.Line > 0 {
		where = append(where, fmt.Sprintf("line %d, column %d", p.Line, p.Column))
	}
	if len(e.Context.Path) > 0 {
		var path []string
		for _, part := range e.Context.Path {
			path = append(path, fmt.Sprint(part))
		}
		where = append(where, sanitizeMessage(strings.Join(path, ".")))
	}

	if len(where) == 0 {
		return sanitizeMessage(e.Message)
	}
	return strings.Join(where, ", ") + ": " + sanitizeMessage(e.Message)
}

// errorFromReport returns an error with the first fatal entries of a parser's report, or else err.
// It returns nil if there are neither.
func errorFromReport(r report.Report, err error) error {
	var lines []string
	for _, e := range r.Entries {
		if e.Kind.IsFatal() {
			lines = append(lines, formatReportEntry(e))
		}
	}

	switch {
	case len(lines) > 0:
		return errors.New(printable.JoinReasons(lines))
	case err == nil:
		return nil
	case errors.Is(err, ignerrors.ErrUnknownVersion), errors.Is(err, ignerrors.ErrInvalidVersion):
		return errors.New(
			"ignition.version: unknown version: write 3.0.0 or a later 3.x.0; versions 1 and 2 are no longer supported")
	case errors.As(err, new(common.ErrUnknownVersion)):
		return fmt.Errorf("%s: translate it first with a butane that knows this version, and serve the result",
			sanitizeMessage(err.Error()))
	case errors.Is(err, ignerrors.ErrEmpty):
		return errors.New("it is empty")
	}
	return errors.New(sanitizeMessage(err.Error()))
}

// These match the values, possibly secrets, that the parsers of YAML and of systemd units quote in
// their errors.
var (
	quotedValuePattern = regexp.MustCompile("`[^`]*`")
	unitGarbagePattern = regexp.MustCompile(`(found garbage after section name).*`)
)

// sanitizeMessage returns a parser's message as one line of about 300 bytes at most, without the
// quoted values.
func sanitizeMessage(text string) string {
	text = quotedValuePattern.ReplaceAllString(text, "a value")
	text = unitGarbagePattern.ReplaceAllString(text, "$1")
	return printable.SanitizeLine(text, 300)
}

// ignitionVersion returns the field ignition.version of a valid config.
func ignitionVersion(data []byte) string {
	var v struct{ Ignition struct{ Version string } }
	_ = json.Unmarshal(data, &v)
	return v.Ignition.Version
}

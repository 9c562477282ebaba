package main

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"k8s.io/apimachinery/pkg/util/duration"
	"sigs.k8s.io/yaml"

	"github.com/ncnkit/lifecycle/internal/safejson"
)

// terminalFormatting matches colors, the request to clear a line, and carriage returns at the end
// of a line. It is a copy from internal/printable, because this program uses only the public API.
var terminalFormatting = regexp.MustCompile(`(?m)\x1b\[[0-9;]*[mK]|\r+$`)

// sanitizeLine makes s safe to print as one line. The text may come from a node or a service, so
// its colors are dropped, and every other character that could control a terminal is replaced.
func sanitizeLine(s string) string {
	return replaceControls(strings.ReplaceAll(terminalFormatting.ReplaceAllString(s, ""), "\r", " "))
}

// replaceControls is like sanitizeLine, but drops nothing, so that a name cannot turn into another.
func replaceControls(s string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r == '\n' || r == '\t':
			return ' '
		case !unicode.IsPrint(r):
			return '\uFFFD'
		}
		return r
	}, s)
}

// printInOutputFormat writes a command's result: data as JSON or YAML, or else it calls text to
// print the human-readable form.
func (a *app) printInOutputFormat(data any, text func()) error {
	switch a.Output {
	case "yaml":
		encoded, err := json.Marshal(data)
		if err != nil {
			return err
		}
		out, err := yaml.JSONToYAML(safejson.Escape(encoded)) // its parser rejects control characters
		if err != nil {
			return err
		}
		_, err = a.stdout.Write(out)
		return err
	case "json":
		enc := json.NewEncoder(safejson.NewWriter(a.stdout))
		enc.SetIndent("", "  ")
		enc.SetEscapeHTML(false)
		return enc.Encode(data)
	}
	text()
	return nil
}

func (a *app) isWide() bool { return a.Output == "wide" }

// printListing prints a table to standard output. The columns whose headers are in wideOnly appear
// only with -o wide, which also keeps each row on one line.
func (a *app) printListing(rows [][]string, wideOnly ...string) {
	if a.isWide() {
		a.stdout.printTableOfWidth(rows, 0)
		return
	}
	narrow := make([][]string, len(rows))
	for i, row := range rows {
		for column, cell := range row {
			if !slices.Contains(wideOnly, rows[0][column]) {
				narrow[i] = append(narrow[i], cell)
			}
		}
	}
	a.stdout.printTable(narrow)
}

// groupInOrder returns the items that have the same key as one group, in order of first appearance.
func groupInOrder[T any, K comparable](items []T, key func(T) K) (groups [][]T) {
	index := map[K]int{}
	for _, item := range items {
		k := key(item)
		if _, isKnown := index[k]; !isKnown {
			index[k] = len(groups)
			groups = append(groups, nil)
		}
		groups[index[k]] = append(groups[index[k]], item)
	}
	return groups
}

// joinNonEmpty joins the parts that are not empty.
func joinNonEmpty(sep string, parts ...string) string {
	return strings.Join(slices.DeleteFunc(parts, func(p string) bool { return p == "" }), sep)
}

func firstLine(s string) string {
	line, _, _ := strings.Cut(s, "\n")
	return line
}

func formatTime(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.UTC().Format("2006-01-02 15:04:05Z")
}

// formatAge returns the time since t in kubectl's style, such as "45m" or "3d".
func formatAge(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return duration.HumanDuration(max(time.Since(t), 0)) // t may come from a clock that is ahead
}

// formatDuration returns a text such as "<1s", "42s", "15m" or "1h2m5s".
func formatDuration(d time.Duration) string {
	if d < time.Second {
		return "<1s"
	}
	text := d.Round(time.Second).String()
	return strings.NewReplacer("h0m0s", "h", "m0s", "m").Replace(text)
}

// capitalize starts a sentence. Do not use it on text that may begin with a name.
func capitalize(s string) string {
	if s == "" {
		return ""
	}
	first, size := utf8.DecodeRuneInString(s)
	return string(unicode.ToUpper(first)) + s[size:]
}

// formatBytes returns a size in powers of ten, like the sizes that are printed on disks.
func formatBytes(n int64) string {
	switch {
	case n >= 1e12:
		return fmt.Sprintf("%.1f TB", float64(n)/1e12)
	case n >= 1e9:
		return fmt.Sprintf("%.1f GB", float64(n)/1e9)
	case n >= 1e6:
		return fmt.Sprintf("%.1f MB", float64(n)/1e6)
	}
	return fmt.Sprintf("%d bytes", n)
}

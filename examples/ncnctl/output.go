package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"sigs.k8s.io/yaml"
)

// sanitizeLine makes s safe to print as one line. The text may come from a node or a service, so
// every character that could control a terminal is replaced.
func sanitizeLine(s string) string {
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

// writeTable prints rows with aligned columns. The first row is the header.
func writeTable(w io.Writer, rows [][]string, paint func(row, col int, cell string) string) {
	var widths []int
	for _, row := range rows {
		for i, cell := range row {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			row[i] = sanitizeLine(cell)
			widths[i] = max(widths[i], utf8.RuneCountInString(row[i]))
		}
	}
	for r, row := range rows {
		var b strings.Builder
		for i, cell := range row {
			pad := ""
			if i < len(row)-1 {
				pad = strings.Repeat(" ", widths[i]-utf8.RuneCountInString(cell)+2)
			}
			if paint != nil {
				cell = paint(r, i, cell)
			}
			b.WriteString(cell + pad)
		}
		fmt.Fprintln(w, strings.TrimRight(b.String(), " "))
	}
}

// colorizeState colors the cells that have a state, unless the user wants no colors.
func (a *app) colorizeState(row, _ int, cell string) string {
	code := ""
	switch cell {
	case "done", "unchanged", "good":
		code = "32"
	case "open", "running", "paused", "held", "canceling", "canceled", "skipped", "deferred", "begun", "warning":
		code = "33"
	case "failed", "refused", "unknown", "needs-attention", "damaged", "unusable":
		code = "31"
	}
	if !a.color || row == 0 || code == "" {
		return cell
	}
	return "\x1b[" + code + "m" + cell + "\x1b[0m"
}

// printInOutputFormat writes a command's result: data as JSON or YAML, or else it calls text to
// print the human-readable form.
func (a *app) printInOutputFormat(data any, text func()) error {
	switch a.Output {
	case "yaml":
		out, err := yaml.Marshal(data)
		if err != nil {
			return err
		}
		_, err = a.stdout.Write(out)
		return err
	case "json":
		enc := json.NewEncoder(a.stdout)
		enc.SetIndent("", "  ")
		enc.SetEscapeHTML(false)
		return enc.Encode(data)
	}
	text()
	return nil
}

// printTable writes a table to standard output, with "-" in empty cells.
func (a *app) printTable(rows [][]string) {
	for _, row := range rows {
		for i := range row {
			row[i] = cmp.Or(row[i], "-")
		}
	}
	writeTable(a.stdout, rows, a.colorizeState)
}

// withoutEmptyColumns removes each named column that is empty in every row. It modifies rows.
func withoutEmptyColumns(rows [][]string, names ...string) [][]string {
	for _, name := range names {
		column := slices.Index(rows[0], name)
		if slices.ContainsFunc(rows[1:], func(row []string) bool { return row[column] != "" }) {
			continue
		}
		for i := range rows {
			rows[i] = slices.Delete(rows[i], column, column+1)
		}
	}
	return rows
}

// printSanitizedLine writes one line through sanitizeLine.
func printSanitizedLine(w io.Writer, format string, args ...any) {
	fmt.Fprintln(w, sanitizeLine(fmt.Sprintf(format, args...)))
}

// printFieldIfSet writes "name: value", unless the value is empty.
func printFieldIfSet(w io.Writer, name, value string) {
	if value != "" {
		printSanitizedLine(w, "%s: %s", name, value)
	}
}

// joinNonEmpty joins the parts that are not empty.
func joinNonEmpty(sep string, parts ...string) string {
	return strings.Join(slices.DeleteFunc(parts, func(p string) bool { return p == "" }), sep)
}

func firstLine(s string) string {
	line, _, _ := strings.Cut(s, "\n")
	return line
}

// joinFirstNames returns the first names, and the number of the others.
func joinFirstNames(names []string) string {
	const most = 4
	if len(names) <= most {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
}

func formatTime(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.UTC().Format("2006-01-02 15:04:05Z")
}

func formatDuration(d time.Duration) string {
	if d < time.Minute {
		return fmt.Sprintf("%.1fs", d.Seconds())
	}
	return d.Round(time.Second).String()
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

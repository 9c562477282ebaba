package main

import (
	"cmp"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/jedib0t/go-pretty/v6/text"
)

const columnGap = "  "

// printTable prints a table whose first row is the header. Columns that are empty in every row are
// left out, and other empty cells show "-". On a terminal, the last column wraps.
func (c *console) printTable(rows [][]string) { c.printTableOfWidth(rows, c.width()) }

// printTableOfWidth is like printTable, but wraps at the given width, or not at all if it is 0.
func (c *console) printTableOfWidth(rows [][]string, width int) {
	rows = withoutEmptyColumns(rows)
	for i, row := range rows {
		for j, cell := range row {
			row[j] = cmp.Or(sanitizeLine(cell), "-")
			if color, isState := colorOfState(cell); isState && i > 0 {
				row[j] = c.paint(color, cell)
			}
		}
	}
	c.printLines(alignColumns(rows, width))
}

// printColumns prints aligned rows without a header. Nothing is wrapped or left out.
func (c *console) printColumns(rows [][]string) {
	for _, row := range rows {
		for i, cell := range row {
			row[i] = sanitizeLine(cell)
		}
	}
	c.printLines(alignColumns(rows, 0))
}

// withoutEmptyColumns returns a copy of rows without the columns that have only a header.
func withoutEmptyColumns(rows [][]string) [][]string {
	kept := make([][]string, len(rows))
	for column := range rows[0] {
		isUsed := slices.ContainsFunc(rows[1:], func(row []string) bool { return row[column] != "" })
		if !isUsed && len(rows) > 1 {
			continue
		}
		for i, row := range rows {
			kept[i] = append(kept[i], row[column])
		}
	}
	return kept
}

// alignColumns returns the lines of a table in kubectl's style. Unless width is 0, the last column
// wraps to fit it.
func alignColumns(rows [][]string, width int) []string {
	if len(rows) == 0 {
		return nil
	}

	t := table.NewWriter()
	t.SetStyle(table.Style{Box: table.BoxStyle{PaddingRight: columnGap}})
	t.SuppressTrailingSpaces()

	last := len(rows[0]) - 1
	room := 0
	if width > 0 {
		room = max(minWrapWidth, width-widthOfColumns(rows, last))
	}

	for _, row := range rows {
		var cells table.Row
		for i, cell := range row {
			if i == last {
				cell = strings.Join(wrap(cell, room, 0), "\n")
			}
			cells = append(cells, cell)
		}
		t.AppendRow(cells)
	}
	return strings.Split(t.Render(), "\n")
}

// widthOfColumns returns the width of the first n columns, including the gap after each.
func widthOfColumns(rows [][]string, n int) (total int) {
	for column := range n {
		widest := 0
		for _, row := range rows {
			widest = max(widest, text.StringWidthWithoutEscSequences(row[column]))
		}
		total += widest + len(columnGap)
	}
	return total
}

// colorOfState returns the color for a cell that holds the state of a job, node, check or backup.
func colorOfState(cell string) (color text.Color, isState bool) {
	switch cell {
	case "done", "unchanged", "good", "ready":
		return text.FgGreen, true
	case "open", "running", "paused", "held", "canceling", "canceled", "skipped", "deferred", "begun", "warning":
		return text.FgYellow, true
	case "failed", "failed soak", "unhealthy", "FAILED", "refused", "unknown", "needs-attention", "damaged", "unusable":
		return text.FgRed, true
	}
	return text.Reset, false
}

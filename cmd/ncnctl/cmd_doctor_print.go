package main

import (
	"fmt"
	"slices"
	"strings"
)

// printCheckTable prints one row for all nodes that have the same result, or with -o wide, one row
// for each node.
func (a *app) printCheckTable(checks []doctorCheck) {
	checks = slices.Concat(groupInOrder(checks, func(c doctorCheck) string { return c.Name })...)
	groups := groupChecksByResult(checks)
	if a.isWide() {
		groups = slices.Collect(slices.Chunk(checks, 1))
	}

	rows := [][]string{{"CHECK", "NODES", "STATUS", "ERROR"}}
	for _, same := range groups {
		c := same[0]
		nodes, kind := c.Node, ""
		if len(same) > 1 {
			nodes = fmt.Sprintf("%d nodes", len(same))
		}
		if c.hasFailed() {
			kind = c.Status
		}
		rows = append(rows, []string{c.Name, nodes, c.labelStatus(), kind})
	}
	a.printListing(rows)
}

func groupChecksByResult(checks []doctorCheck) [][]doctorCheck {
	return groupInOrder(checks, func(c doctorCheck) [2]string { return [2]string{c.Name, c.Status} })
}

func (c doctorCheck) labelStatus() string {
	if c.hasFailed() {
		return "FAILED"
	}
	return c.Status
}

// printGateTable prints a row for each node, and a column for each gate.
func (a *app) printGateTable(gates []doctorCheck) {
	if len(gates) == 0 {
		return
	}

	isUnused := func(name string) bool {
		return !slices.ContainsFunc(gates, func(g doctorCheck) bool { return g.Name == name })
	}
	names := slices.DeleteFunc([]string{gateSafeToDisrupt, gateBootable, gatePrerequisites, gateHealthy}, isUnused)

	rows := [][]string{{"NODE"}}
	for _, name := range names {
		rows[0] = append(rows[0], strings.ToUpper(name))
	}
	for _, nodeGates := range groupInOrder(gates, func(g doctorCheck) string { return g.Node }) {
		statuses := make([]string, len(names))
		for _, g := range nodeGates {
			statuses[slices.Index(names, g.Name)] = g.Status
		}
		rows = append(rows, append([]string{nodeGates[0].Node}, statuses...))
	}

	a.stdout.printBlankLine()
	a.printListing(rows)
}

// printCheckReasons prints each distinct reason once, below the checks and nodes that it explains.
func (a *app) printCheckReasons(checks []doctorCheck) {
	for _, sameReason := range groupInOrder(checks, func(c doctorCheck) string { return c.Reason }) {
		if sameReason[0].Reason == "" {
			continue
		}

		a.stdout.printBlankLine()
		var keys []string
		for _, same := range groupChecksByResult(sameReason) {
			c := same[0]
			var nodes []string
			for _, c := range same {
				nodes = append(nodes, c.Node)
			}
			a.stdout.printf("%s", joinNonEmpty(" for ", c.Name+": "+c.labelStatus(), strings.Join(nodes, ", ")))
			for key := range strings.SplitSeq(c.Field, ", ") {
				if c.hasFailed() && !slices.Contains(keys, key) {
					keys = append(keys, key)
				}
			}
		}
		printReasonWithCommands(a.stdout, sameReason[0].Reason)
		a.stdout.printField("  Site file keys to check", strings.Join(keys, ", "))
	}
}

// printReasonWithCommands prints an indented reason. On a terminal, each command in backquotes gets
// its own line, because wrapping would break it.
func printReasonWithCommands(w *console, reason string) {
	parts := strings.Split(reason, "`")
	hasUnpairedQuote := len(parts)%2 == 0
	if w.width() == 0 || hasUnpairedQuote {
		parts = []string{reason}
	}
	for i, part := range parts {
		if isCommand := i%2 == 1; isCommand {
			w.printCommand("  " + part)
		} else if text := strings.TrimLeft(part, " ,;"); text != "" {
			w.printParagraph("  %s", strings.TrimSpace(text))
		}
	}
}

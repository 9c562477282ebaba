package main

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/jedib0t/go-pretty/v6/text"
	"github.com/mitchellh/go-wordwrap"
	"golang.org/x/term"
)

// The size that is assumed for a terminal that does not report its own.
const (
	defaultWidth  = 80
	defaultHeight = 24
)

// minWrapWidth keeps text readable if a deep indent or a narrow terminal leaves almost no room.
const minWrapWidth = 20

// console is standard output or standard error. On a terminal, it wraps text at word boundaries.
// In a pipe or a file, every message stays on one line, so that grep finds it.
//
// Lines from Write are permanent. Below them, the console keeps the live lines, which each call of
// setLiveLines replaces. A console is safe for concurrent use.
type console struct {
	w     io.Writer
	size  func() (width, height int) // nil unless the stream is a terminal
	color bool

	mu        sync.Mutex
	liveLines []string
	isUsed    bool
}

// newConsole returns a console that writes to w, and takes its size and colors from stream.
func newConsole(w, stream io.Writer, env func(string) string) *console {
	c := &console{w: w}
	if f, ok := stream.(*os.File); ok && isTerminal(f) {
		c.size = func() (int, int) { return terminalSize(f) }
		c.color = allowsColor(env)
	}
	return c
}

// allowsColor reports whether the environment allows colors (https://no-color.org).
func allowsColor(env func(string) string) bool {
	return env("NO_COLOR") == "" && env("TERM") != "dumb"
}

// isTerminal reports whether a stream is a terminal.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

func terminalSize(f *os.File) (width, height int) {
	width, height, err := term.GetSize(int(f.Fd()))
	if err != nil {
		return defaultWidth, defaultHeight
	}
	if width <= 0 || height <= 0 { // a serial console
		return defaultWidth, defaultHeight
	}
	return width, height
}

// width returns the number of columns of a terminal, or 0 for any other stream.
func (c *console) width() int {
	if c.size == nil {
		return 0
	}
	width, _ := c.size()
	return width
}

// printf prints one sanitized message. If the message needs several lines, the later ones are
// indented two columns more than the first. Use printCommand for text that the user may copy.
func (c *console) printf(format string, args ...any) {
	c.printLines(wrap(sanitizeLine(fmt.Sprintf(format, args...)), c.width(), 2))
}

// printParagraph is like printf, but gives all lines the same indent.
func (c *console) printParagraph(format string, args ...any) {
	c.printLines(wrap(sanitizeLine(fmt.Sprintf(format, args...)), c.width(), 0))
}

// printField prints "name: value", unless the value is empty.
func (c *console) printField(name, value string) {
	if value != "" {
		c.printf("%s: %s", name, value)
	}
}

// printCommand prints an indented command line. It is never wrapped, so that it can be copied.
func (c *console) printCommand(command string) {
	c.printLines([]string{"  " + sanitizeLine(command)})
}

func (c *console) printBlankLine() { fmt.Fprintln(c) }

// printLines prints lines that are already sanitized and wrapped.
func (c *console) printLines(lines []string) {
	if len(lines) > 0 {
		fmt.Fprintln(c, strings.Join(lines, "\n"))
	}
}

// paint returns s in the given color, if the console uses colors.
func (c *console) paint(color text.Color, s string) string {
	if !c.color {
		return s
	}
	return text.Escape(s, color.EscapeSeq())
}

// wrap breaks a line at spaces so that it fits width, unless width is 0. The lines after the first
// keep its indent, plus hang columns. A word is never split, because it may be a name or an ID.
func wrap(line string, width, hang int) []string {
	if width == 0 || text.StringWidth(line) <= width {
		return []string{line}
	}
	words := strings.TrimLeft(line, " ")
	indent := line[:len(line)-len(words)]
	fill := func(words, indent string) string {
		return wordwrap.WrapString(words, uint(max(minWrapWidth, width-len(indent))))
	}

	first, rest, hasMore := strings.Cut(fill(words, indent), "\n")
	lines := []string{indent + first}
	if !hasMore {
		return lines
	}
	indent += strings.Repeat(" ", hang)
	for later := range strings.SplitSeq(fill(strings.ReplaceAll(rest, "\n", " "), indent), "\n") {
		lines = append(lines, indent+later)
	}
	return lines
}

// Write writes p above the live lines.
func (c *console) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.eraseLiveLines()
	n, err := c.w.Write(p)
	c.isUsed = true
	c.drawLiveLines()
	return n, err
}

// hasWritten reports whether the console has any permanent output.
func (c *console) hasWritten() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.isUsed
}

// setLiveLines replaces the live lines, which must be sanitized. Lines that do not fit the screen
// are left out, because the cursor cannot return to a line that has scrolled away. The top row
// stays free too: tmux copies the screen to its history whenever that row is erased.
func (c *console) setLiveLines(lines []string) {
	_, height := c.screenSize()
	fitting := len(lines)
	for fitting > 0 && c.countRows(lines[:fitting]) > height-3 {
		fitting = min(fitting-1, height)
	}
	if fitting < len(lines) {
		lines = append(lines[:fitting:fitting], "  …")
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if slices.Equal(lines, c.liveLines) {
		return
	}
	c.eraseLiveLines()
	c.liveLines = lines
	c.drawLiveLines()
}

func (c *console) screenSize() (width, height int) {
	if c.size == nil {
		return defaultWidth, defaultHeight
	}
	return c.size()
}

// countRows returns how many rows of the screen the lines take. The terminal itself breaks a line
// that is too long.
func (c *console) countRows(lines []string) (rows int) {
	width, _ := c.screenSize()
	for _, line := range lines {
		rows += 1 + max(0, text.StringWidthWithoutEscSequences(line)-1)/width
	}
	return rows
}

func (c *console) eraseLiveLines() {
	if len(c.liveLines) > 0 {
		fmt.Fprintf(c.w, "\x1b[%dF\x1b[J", c.countRows(c.liveLines))
	}
}

func (c *console) drawLiveLines() {
	if len(c.liveLines) > 0 {
		fmt.Fprintln(c.w, strings.Join(c.liveLines, "\n"))
	}
}

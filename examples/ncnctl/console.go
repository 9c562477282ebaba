package main

import (
	"fmt"
	"io"
	"os"
	"strings"
	"sync"

	"golang.org/x/term"
)

// console writes to standard error. Lines from Write are permanent. Below them it keeps the live
// lines, which each call of setLiveLines replaces. A console is safe for concurrent use.
type console struct {
	w io.Writer

	mu    sync.Mutex
	drawn []string
}

// Write writes p above the live lines.
func (c *console) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.eraseLiveLines()
	n, err := c.w.Write(p)
	c.printLiveLines()
	return n, err
}

// setLiveLines replaces the live lines. It truncates each to the terminal's width, because
// eraseLiveLines would miss part of a line that wraps.
func (c *console) setLiveLines(lines []string) {
	width := c.terminalWidth()
	for i, line := range lines {
		if runes := []rune(sanitizeLine(line)); len(runes) >= width {
			lines[i] = string(runes[:max(0, width-2)]) + "…"
		} else {
			lines[i] = string(runes)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.eraseLiveLines()
	c.drawn = lines
	c.printLiveLines()
}

// makeLiveLinesPermanent leaves the current live lines on the screen.
func (c *console) makeLiveLinesPermanent() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.drawn = nil
}

func (c *console) eraseLiveLines() {
	if len(c.drawn) > 0 {
		fmt.Fprintf(c.w, "\x1b[%dF\x1b[J", len(c.drawn))
	}
}

func (c *console) printLiveLines() {
	if len(c.drawn) > 0 {
		fmt.Fprintln(c.w, strings.Join(c.drawn, "\n"))
	}
}

func (c *console) terminalWidth() int {
	out, _ := c.w.(brokenPipeNotifier)
	if f, ok := out.Writer.(*os.File); ok {
		if w, _, err := term.GetSize(int(f.Fd())); err == nil && w > 0 {
			return w
		}
	}
	return 80
}

package envelope

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"strconv"
	"sync/atomic"

	"github.com/ncnkit/lifecycle/internal/output"
)

// Filter receives one output stream of a login, and passes on only the script's own output. Only
// HasStarted and Greeting may be called concurrently with Write.
type Filter struct {
	w        io.Writer
	marker   []byte
	markers  atomic.Int32 // how many have been seen
	held     []byte       // the end of the last write, if it may be the start of a marker
	greeting output.Tail
	status   []byte
	dropped  int // bytes before and after the script's output
}

const maxLoginOutput = 4 << 20

// ErrLoginOutput is the error of a [Filter] whose login keeps printing.
var ErrLoginOutput = fmt.Errorf("the login printed more than %d MiB (see the user's startup files)", maxLoginOutput>>20)

// NewFilter returns a Filter that writes the script's output to w.
func (id ID) NewFilter(w io.Writer) *Filter { return &Filter{w: w, marker: []byte(id.Marker())} }

// Write fails if the underlying writer does, or with [ErrLoginOutput].
func (f *Filter) Write(p []byte) (int, error) {
	rest := p
	if len(f.held) > 0 {
		rest = slices.Concat(f.held, p)
	}

	for {
		before, after, found := bytes.Cut(rest, f.marker)
		if !found {
			break
		}
		if err := f.route(before); err != nil {
			return 0, err
		}
		f.markers.Add(1)
		rest = after
	}

	end := f.indexOfPartialMarker(rest)
	f.held = bytes.Clone(rest[end:])
	if err := f.route(rest[:end]); err != nil {
		return 0, err
	}
	return len(p), nil
}

// indexOfPartialMarker returns where p ends with the start of a marker, or len(p).
func (f *Filter) indexOfPartialMarker(p []byte) int {
	i := max(0, len(p)-len(f.marker))
	for !bytes.HasPrefix(f.marker, p[i:]) {
		i++
	}
	return i
}

// route handles text that contains no marker.
func (f *Filter) route(p []byte) (err error) {
	markers := f.markers.Load()
	if markers != 1 {
		f.dropped += len(p)
	}
	switch {
	case len(p) == 0:
	case f.dropped > maxLoginOutput:
		err = ErrLoginOutput
	case markers == 0:
		_, err = f.greeting.Write(p)
	case markers == 1:
		_, err = f.w.Write(p)
	default:
		const maxStatus = len("255\n")
		f.status = append(f.status, p[:min(len(p), maxStatus-len(f.status))]...)
	}
	return err
}

// HasStarted reports whether the stream shows that the script has started.
func (f *Filter) HasStarted() bool { return f.markers.Load() > 0 }

// Greeting returns the end of what the login has printed before the script started.
func (f *Filter) Greeting() string { return string(f.greeting.Bytes()) }

// Status returns the script's exit status. ok is false unless the script's output is complete.
func (f *Filter) Status() (status int, ok bool) {
	digits, _, isComplete := bytes.Cut(f.status, []byte("\n"))
	status, err := strconv.Atoi(string(digits))
	return status, isComplete && err == nil
}

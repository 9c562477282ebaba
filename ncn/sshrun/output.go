package sshrun

import (
	"errors"
	"io"
	"sync"

	"github.com/ncnkit/lifecycle/internal/output"
)

var errCallReturned = errors.New("the call has returned")

// outputWriter forwards output until rejectFurtherWrites is called.
type outputWriter struct {
	mu       sync.Mutex
	w        io.Writer
	buffered *output.Buffer // same as w, unless the caller streams the output
	stopped  bool
}

// newOutputWriter buffers the output if w is nil.
func newOutputWriter(w io.Writer) *outputWriter {
	out := &outputWriter{w: w, buffered: output.NewBuffer(output.MaxResult)}
	if w == nil {
		out.w = out.buffered
	}
	return out
}

func (w *outputWriter) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stopped {
		return 0, errCallReturned
	}
	return w.w.Write(p)
}

// rejectFurtherWrites makes later Writes fail and waits for a Write in progress.
func (w *outputWriter) rejectFurtherWrites() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stopped = true
}

func (w *outputWriter) bufferedBytes() []byte {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.buffered.Bytes()
}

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
	s := &outputWriter{w: w, buffered: output.NewBuffer(output.MaxResult)}
	if w == nil {
		s.w = s.buffered
	}
	return s
}

func (s *outputWriter) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped {
		return 0, errCallReturned
	}
	return s.w.Write(p)
}

// rejectFurtherWrites makes later Writes fail and waits for a Write in progress.
func (s *outputWriter) rejectFurtherWrites() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopped = true
}

func (s *outputWriter) bufferedBytes() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.buffered.Bytes()
}

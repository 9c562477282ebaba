package sshrun

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"sync"
)

var errCallReturned = errors.New("the call has returned")

// outputWriter forwards output to w until rejectFurtherWrites is called. If w is nil, the output is
// buffered.
type outputWriter struct {
	mu       sync.Mutex
	w        io.Writer // nil: buffer the output
	buffered bytes.Buffer
	stopped  bool
}

func newOutputWriter(w io.Writer) *outputWriter { return &outputWriter{w: w} }

func (s *outputWriter) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.stopped:
		return 0, errCallReturned
	case s.w != nil:
		return s.w.Write(p)
	case s.buffered.Len()+len(p) > maxStdout:
		return 0, fmt.Errorf("more than %d MiB; set Command.Stdout to stream it", maxStdout>>20)
	}
	return s.buffered.Write(p)
}

// rejectFurtherWrites makes later Writes fail, and waits for a Write in progress.
func (s *outputWriter) rejectFurtherWrites() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopped = true
}

func (s *outputWriter) bufferedBytes() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.buffered.Len() == 0 {
		return nil
	}
	return bytes.Clone(s.buffered.Bytes())
}

// tailBuffer keeps the last max bytes.
type tailBuffer struct {
	mu  sync.Mutex
	max int
	buf []byte
}

func (t *tailBuffer) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.buf = append(t.buf, p...)
	if len(t.buf) > 2*t.max {
		t.buf = append(t.buf[:0], t.buf[len(t.buf)-t.max:]...)
	}
	return len(p), nil
}

func (t *tailBuffer) lastBytes() []byte {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.buf) == 0 {
		return nil
	}
	return bytes.Clone(t.buf[max(0, len(t.buf)-t.max):])
}

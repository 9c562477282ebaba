package sshrun

import (
	"context"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/output"
)

const (
	streamBuffer = 256 << 10 // read buffer size in bytes, for connections and streamed output

	// gracePeriod is how long to wait for the peer to acknowledge the close of an abandoned session
	// before its connection is retired. It also limits the wait for a Read of the caller's Stdin
	// after the command has ended.
	gracePeriod = 2 * time.Second
)

// session is one open channel, on which one command is run.
type session struct {
	r    *Runner
	p    peer
	c    *conn
	ch   ssh.Channel
	reqs <-chan *ssh.Request
}

// commandOutcome describes how a command ended.
type commandOutcome struct {
	refused        bool // the server did not start the command
	exited         bool // the server sent an exit status or signal
	status         int  // for a signal, 128 plus its number, as in a shell
	signal         string
	outputComplete bool // the peer closed the channel; the output is complete
	stdinErr       error
	stdoutErr      error
}

// runCommand sends the command and waits until it finishes or ctx ends.
func (s *session) runCommand(ctx context.Context, cmd lifecycle.Command) (lifecycle.Result, error) {
	stdout, stderr := newOutputWriter(cmd.Stdout), new(output.Tail)
	if ctx.Err() != nil {
		s.closeUnused()
		return lifecycle.Result{}, s.p.contextError(ctx, "before sending the command")
	}

	done := make(chan commandOutcome, 1)
	finished := make(chan struct{})
	s.r.wg.Go(func() {
		done <- s.execAndWait(cmd, stdout, stderr)
		close(finished)
	})
	select {
	case o := <-done:
		s.releaseSlot()
		return lifecycle.Result{
			Stdout: stdout.bufferedBytes(), Stderr: stderr.Bytes(),
		}, s.outcomeError(cmd, o, stderr)
	case <-ctx.Done():
		stdout.rejectFurtherWrites()
		s.closeInBackground(finished)
		return lifecycle.Result{
				Stdout: stdout.bufferedBytes(), Stderr: stderr.Bytes(),
			}, s.p.errorf(lifecycle.Unknown,
				"%s: %w; it was sent and may still be running: check the node before running it again", cmd.Name,
				context.Cause(ctx))
	}
}

// closeUnused closes a session on which no command was sent.
func (s *session) closeUnused() {
	_ = s.ch.Close()
	s.releaseSlot()
}

// releaseSlot frees the session's slot.
func (s *session) releaseSlot() {
	<-s.c.slots
	s.c.releaseRef()
}

// closeInBackground closes the channel without waiting. OpenSSH confirms the close only when the
// command has ended, and a hung peer never does. Without a confirmation within gracePeriod, the
// connection is retired: it accepts no new commands and closes when its other commands have ended.
func (s *session) closeInBackground(finished <-chan struct{}) {
	s.r.wg.Go(func() {
		go func() { _ = s.ch.Close() }() // blocks while the transport blocks
		timer := time.NewTimer(gracePeriod)
		defer timer.Stop()
		select {
		case <-finished:
		case <-timer.C:
			s.r.retireConn(s.r.connsForPeer(s.p), s.c)
		}
		s.releaseSlot()
		<-finished
	})
}

// execAndWait runs the session protocol (RFC 4254, section 6) until the channel is closed.
func (s *session) execAndWait(cmd lifecycle.Command, stdout *outputWriter, stderr *output.Tail) commandOutcome {
	var o commandOutcome
	var outputs sync.WaitGroup
	outputs.Go(func() {
		var buf []byte
		if cmd.Stdout != nil {
			buf = make([]byte, streamBuffer)
		}
		if _, err := io.CopyBuffer(stdout, s.ch, buf); err != nil {
			o.stdoutErr = err
			_ = s.ch.Close()
		}
	})
	outputs.Go(func() { _, _ = io.Copy(stderr, s.ch.Stderr()) })

	started, err := s.ch.SendRequest("exec", true, ssh.Marshal(struct{ Command string }{cmd.Script}))
	if err == nil && !started {
		o.refused = true
		_ = s.ch.Close()
	}
	var in *stdinReader
	if err == nil && started {
		in = s.sendStdin(cmd)
	}

	for req := range s.reqs {
		o.recordExitRequest(req)
	}
	outputs.Wait()
	if in != nil {
		o.stdinErr = in.stopAndWait()
	}
	if o.exited && o.status == 0 {
		// A lost connection looks like the end of output. If the connection still works, the peer
		// closed the channel, and the output is complete.
		_, _, err := s.c.client.SendRequest("keepalive@openssh.com", true, nil)
		o.outputComplete = err == nil
	}
	return o
}

// recordExitRequest records the exit status or signal in a request from the peer (RFC 4254, section
// 6.10).
func (o *commandOutcome) recordExitRequest(req *ssh.Request) {
	switch req.Type {
	case "exit-status":
		var msg struct{ Status uint32 }
		if ssh.Unmarshal(req.Payload, &msg) == nil {
			o.exited, o.status = true, int(msg.Status)
		}
	case "exit-signal":
		var msg struct {
			Signal     string
			CoreDumped bool
			Error      string
			Lang       string
		}
		if ssh.Unmarshal(req.Payload, &msg) == nil {
			o.exited, o.signal, o.status = true, msg.Signal, 128+signalNumber(msg.Signal)
		}
	}
	if req.WantReply {
		_ = req.Reply(false, nil)
	}
}

// outcomeError returns the error for an outcome, or nil.
func (s *session) outcomeError(cmd lifecycle.Command, o commandOutcome, stderr *output.Tail) error {
	const advice = "it was sent and may still be running: check the node before running it again"
	switch {
	case o.refused:
		return s.p.errorf(lifecycle.Unavailable, "%s: the SSH server refused to start it; nothing was run", cmd.Name)
	case o.stdinErr != nil:
		return s.p.errorf(lifecycle.Unknown, "%s: its standard input failed: %w; %s", cmd.Name, o.stdinErr, advice)
	case o.stdoutErr != nil:
		return s.p.errorf(lifecycle.Unknown, "%s: its standard output failed: %w; %s", cmd.Name, o.stdoutErr, advice)
	case !o.exited:
		return s.p.errorf(lifecycle.Unknown, "%s: no exit status was received (%w): %w; %s", cmd.Name, s.c.closeCause(),
			&ssh.ExitMissingError{}, advice)
	case o.status != 0:
		text := string(stderr.Bytes())
		if o.signal != "" {
			text = strings.TrimSuffix(text, "\n") + "\nended by signal " + o.signal
		}
		return &lifecycle.Error{Host: s.p.name, Kind: lifecycle.Internal,
			Err: &lifecycle.ExitError{Command: cmd.Name, Status: o.status, Stderr: text}}
	case !o.outputComplete:
		return s.p.errorf(lifecycle.Unknown, "%s: %w when it ended; its output may be incomplete: check the node",
			cmd.Name, s.c.closeCause())
	}
	return nil
}

// sendStdin sends the arguments and the caller's input.
func (s *session) sendStdin(cmd lifecycle.Command) *stdinReader {
	in := &stdinReader{r: cmd.Stdin, done: make(chan struct{})}
	var args strings.Builder
	for _, arg := range cmd.Args {
		args.WriteString(arg + "\n")
	}
	go func() {
		defer close(in.done)
		if _, err := io.WriteString(s.ch, args.String()); err != nil {
			return // the command ended without reading; its status decides
		}
		if cmd.Stdin != nil {
			_, _ = io.Copy(s.ch, in)
			if in.err != nil {
				// Close the channel without sending EOF, or the command would treat the truncated
				// input as complete.
				_ = s.ch.Close()
				return
			}
		}
		_ = s.ch.CloseWrite()
	}()
	return in
}

// stdinReader reads from the caller's Stdin and records its error.
type stdinReader struct {
	r       io.Reader
	stopped atomic.Bool
	err     error
	done    chan struct{}
}

func (in *stdinReader) Read(p []byte) (int, error) {
	if in.stopped.Load() {
		return 0, io.EOF
	}
	n, err := in.r.Read(p)
	if err != nil && err != io.EOF {
		in.err = err
	}
	return n, err
}

// stopAndWait stops reading Stdin and waits up to gracePeriod for a Read in progress.
func (in *stdinReader) stopAndWait() error {
	in.stopped.Store(true)
	timer := time.NewTimer(gracePeriod)
	defer timer.Stop()
	select {
	case <-in.done:
		return in.err
	case <-timer.C:
		return nil
	}
}

// signalNumber returns the Linux number of an SSH signal (RFC 4254, section 6.10), or 127 for an
// unknown signal.
func signalNumber(signal string) int {
	switch ssh.Signal(signal) {
	case ssh.SIGHUP:
		return 1
	case ssh.SIGINT:
		return 2
	case ssh.SIGQUIT:
		return 3
	case ssh.SIGILL:
		return 4
	case ssh.SIGABRT:
		return 6
	case ssh.SIGFPE:
		return 8
	case ssh.SIGKILL:
		return 9
	case ssh.SIGSEGV:
		return 11
	case ssh.SIGPIPE:
		return 13
	case ssh.SIGALRM:
		return 14
	case ssh.SIGTERM:
		return 15
	}
	return 127
}

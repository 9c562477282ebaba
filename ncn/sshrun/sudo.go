package sshrun

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Neither marker appears in the command line, which a login with "set -x" would print.
const (
	sudoPrompt = "[lifecycle%password]"
	sudoReady  = "[lifecycle%root]"
	// sudoWithPassword says when sudo has finished reading. Only then may the script's input follow.
	sudoWithPassword = `sudo -S -p '[lifecycle%%password]' -H sh -c 'printf "[lifecycle%%root]" >&2; exec "$@"' sh `

	// maxUnanswered limits the attempts in a row that were interrupted before sudo's verdict.
	maxUnanswered = 2
	// A password may be changed during a job. After a pause, one command therefore goes first, and
	// the other nodes that have accepted it wait for the verdict, unless that command hangs.
	sudoPause, sudoPatience = time.Second, 5 * time.Second
)

// sudoRecord is what the nodes have said about one password. Accounts are locked after a few wrong
// attempts, on any nodes, so a new node gets the password only while no other new node has it, and
// never after a rejection.
type sudoRecord struct {
	turn       chan struct{} // has room for one new node
	accepted   sync.Map      // has the names of nodes
	acceptedAt atomic.Int64  // when the last node did so, in Unix nanoseconds
	rejection  atomic.Pointer[error]
	unanswered atomic.Int32
}

// sudoDialog answers sudo for one command.
type sudoDialog struct {
	*sudoRecord
	node            string
	password        lifecycle.Secret
	endTurn         func()
	hasSent, isRoot atomic.Bool
}

// beginSudo waits for the node's turn. The dialog is nil if there is no password.
func (r *Runner) beginSudo(ctx context.Context, p peer) (*sudoDialog, error) {
	password, err := r.cfg.SudoPassword(ctx, p.name)
	switch {
	case err != nil:
		return nil, p.errorf(lifecycle.KindOf(err), "the password for sudo: %w", err)
	case password.IsZero():
		return nil, nil
	case strings.ContainsAny(password.Reveal(), "\r\n\x00"):
		return nil, p.errorf(lifecycle.Invalid, "the password for sudo has a line break; remove it")
	}

	record, _ := r.sudoRecords.LoadOrStore(password.Reveal(), &sudoRecord{turn: make(chan struct{}, 1)})
	d := &sudoDialog{sudoRecord: record.(*sudoRecord), node: p.name, password: password, endTurn: func() {}}
	var patience <-chan time.Time
	if d.hasAccepted() {
		patience = time.After(sudoPatience)
	}
	select {
	case d.turn <- struct{}{}:
		d.endTurn = sync.OnceFunc(func() { <-d.turn })
	case <-patience:
	case <-ctx.Done():
		return nil, p.contextError(ctx, "waiting for another node to accept the password for sudo")
	}
	if d.hasAccepted() {
		if time.Since(time.Unix(0, d.acceptedAt.Load())) < sudoPause {
			d.endTurn()
		}
		return d, nil
	}
	if rejection := d.rejection.Load(); rejection != nil { // to sudo-rs, even sudo -n would be a wrong attempt
		d.endTurn()
		return nil, p.errorf(lifecycle.Unauthenticated, "%w; nothing was run", *rejection)
	}
	return d, nil
}

func (d *sudoDialog) hasAccepted() bool {
	_, ok := d.accepted.Load(d.node)
	return ok
}

// answer copies sudo's messages to greeting, and sends the password at the first prompt. It reports
// whether sudo has started the command.
func (d *sudoDialog) answer(stdin io.Writer, stderr io.Reader, greeting io.Writer) bool {
	var tail string
	for b := make([]byte, 1); ; {
		if _, err := io.ReadFull(stderr, b); err != nil {
			return false
		}
		if _, err := greeting.Write(b); err != nil {
			return false
		}
		switch tail = tail[max(0, len(tail)-len(sudoPrompt)):] + string(b); {
		case strings.HasSuffix(tail, sudoReady):
			d.isRoot.Store(true)
			d.accepted.Store(d.node, true)
			d.acceptedAt.Store(time.Now().UnixNano())
			d.unanswered.Store(0)
			d.endTurn()
			return true
		case !strings.HasSuffix(tail, sudoPrompt):
		case d.hasSent.Swap(true):
			return false
		default:
			_, _ = io.WriteString(stdin, d.password.Reveal()+"\n")
		}
	}
}

// end records a rejection, and adds it to the command's error.
func (d *sudoDialog) end(err error) error {
	defer d.endTurn()
	isRefused := errors.Is(err, lifecycle.Unauthenticated)
	if d.hasSent.Load() && !d.isRoot.Load() && (isRefused || d.unanswered.Add(1) >= maxUnanswered) {
		rejection := fmt.Errorf("sudo on %s has not accepted the password, so it is not tried again", d.node)
		d.rejection.CompareAndSwap(nil, &rejection)
		if d.hasAccepted() && isRefused { // it has been changed
			d.accepted.Clear()
		}
		if isRefused {
			return lifecycle.Wrap(lifecycle.Unauthenticated.Errorf("%w: %s", rejection, lifecycle.CauseText(err)), d.node)
		}
	}
	return err
}

package netboot

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/journal"
)

const (
	shutdownGrace = 10 * time.Second
	probeTimeout  = 10 * time.Second
)

// listener serves on Config.Listen. The first process to execute a run binds the port and responds
// on behalf of all processes that share its journal. The others retry on each call, so one of them
// takes over if that process exits.
type listener struct {
	addr, baseURL string // an empty addr turns the listener off
	server        *bootsrv.Server
	journal       orderReader

	mu       sync.Mutex
	serving  *http.Server  // nil while this process does not have the port
	stopped  chan struct{} // closed when serving has stopped
	isClosed bool
}

// tryToListen binds the port if it is free and ctx belongs to a run that changes its node.
func (l *listener) tryToListen(ctx context.Context) {
	if l.addr == "" || l.isServing() {
		return
	}
	if first, err := l.readFirstRecord(ctx); err == nil && first != nil {
		_ = l.listen(ctx) // ensureServed reports a port that remains in use
	}
}

// keepListening binds the port whenever it becomes free, until ctx ends.
func (l *listener) keepListening(ctx context.Context) error {
	if l.addr == "" {
		return lifecycle.Invalid.Errorf("Config.Listen is empty: set it, or mount the Handler")
	}
	for ctx.Err() == nil {
		err := l.listen(ctx)
		if err != nil && !l.isPeerThere(ctx) {
			err = l.listen(ctx) // the other process may have just released the port
			if err != nil && ctx.Err() == nil {
				return lifecycle.Precondition.Errorf("the boot server cannot listen: free the port, or choose "+
					"another: %w", err)
			}
		}
		_ = clock.Sleep(ctx, time.Second)
	}
	return nil
}

// isPeerThere reports whether a netboot server responds at the base URL, whichever journal it uses.
func (l *listener) isPeerThere(ctx context.Context) bool {
	status, body, err := l.queryPeer(ctx, "")
	return err == nil && status == http.StatusOK && body == peerGreeting
}

// ensureServed binds the port, or confirms that a process with the same journal is serving the
// nodes. Outside a run that changes its node, it does not bind the port, and only checks that doing
// so looks possible.
func (l *listener) ensureServed(ctx context.Context) error {
	first, err := l.readFirstRecord(ctx)
	if err != nil {
		return err
	}
	if l.addr == "" || l.isServing() {
		return nil
	}
	if first == nil {
		return l.checkCouldListen(ctx)
	}
	if l.listen(ctx) == nil {
		return nil
	}

	request := fmt.Sprintf("run %s\nproof %s\n", first.Run, proofOf(*first))
	status, body, probeErr := l.queryPeer(ctx, request)
	if probeErr == nil && status == http.StatusOK && body == peerConfirmation {
		return nil
	}
	if err = l.listen(ctx); err == nil { // the other process may have just released the port
		return nil
	}

	kind := lifecycle.Precondition
	if status == http.StatusServiceUnavailable {
		kind = lifecycle.Unavailable
	}
	return kind.Errorf("the boot server cannot listen, and no boot server with this journal responds at %s: free the "+
		"port, or choose another: %w", l.baseURL, err)
}

// checkCouldListen fails if the address is not local, or if an unrelated program holds the port.
func (l *listener) checkCouldListen(ctx context.Context) error {
	host, _, _ := net.SplitHostPort(l.addr) // validated by Config.Check
	anyPort, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		return lifecycle.Precondition.Errorf("the boot server cannot listen at %s: use an address of this machine: %w",
			l.addr, err)
	}
	_ = anyPort.Close()

	conn, err := (&net.Dialer{Timeout: probeTimeout}).DialContext(ctx, "tcp", l.addr)
	if err != nil {
		return ctx.Err() // the port is free
	}
	_ = conn.Close()
	if l.isPeerThere(ctx) {
		return nil
	}
	return lifecycle.Precondition.Errorf("a program is listening at %s, but no boot server responds at %s: "+
		"free the port, or choose another", l.addr, l.baseURL)
}

// readFirstRecord returns the plan record of the current run, or nil if ctx does not belong to a
// run that changes a node.
func (l *listener) readFirstRecord(ctx context.Context) (*journal.Record, error) {
	run, inRun := lifecycle.ExecutionFrom(ctx)
	if !inRun || lifecycle.InDryRun(ctx) {
		return nil, nil
	}
	records, err := l.journal.Records(ctx, run.Run)
	if err != nil {
		return nil, explainMissingRun(err, run.Run)
	}
	if len(records) == 0 || records[0].Plan == nil || records[0].Plan.ReadOnly {
		return nil, nil
	}
	return &records[0], nil
}

func (l *listener) isServing() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.serving != nil
}

func (l *listener) listen(ctx context.Context) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isClosed {
		return errors.New("the installer is closed")
	}
	if l.serving != nil {
		return nil
	}

	socket, err := new(net.ListenConfig).Listen(ctx, "tcp", l.addr)
	if err != nil {
		return err
	}
	server := l.server.HTTPServer("")
	stopped := make(chan struct{})
	l.serving = server
	l.stopped = stopped
	go func() {
		defer close(stopped)
		_ = server.Serve(socket) // after a failure, the next call listens again
		l.mu.Lock()
		defer l.mu.Unlock()
		l.serving = nil
	}()
	return nil
}

func (l *listener) close(ctx context.Context) error {
	l.mu.Lock()
	server, stopped := l.serving, l.stopped
	l.isClosed = true
	l.mu.Unlock()
	if server == nil {
		return nil
	}

	defer func() { <-stopped }()
	ctx, cancel := context.WithTimeout(ctx, shutdownGrace)
	defer cancel()
	if server.Shutdown(ctx) != nil { // the guard retries an interrupted request
		return server.Close()
	}
	return nil
}

// /boot/peer responds with peerConfirmation if it can confirm the caller's proof, and with
// peerGreeting otherwise.
const (
	peerGreeting     = "netboot\n"
	peerConfirmation = "netboot with this journal\n"
)

// proofOf returns a value that only a reader of the record's journal can compute.
func proofOf(first journal.Record) string {
	return hashOf(fmt.Sprint(first.Run, first.Epoch, first.Time.UnixNano(), first.Actor))
}

func (l *listener) queryPeer(ctx context.Context, query string) (status int, body string, err error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	url := l.baseURL + "/boot/peer"
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(query))
	if err != nil {
		return 0, "", err
	}
	response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(request) // no proxy, as on a node
	if err != nil {
		return 0, "", err
	}
	defer response.Body.Close()
	data, err := io.ReadAll(io.LimitReader(response.Body, 256))
	return response.StatusCode, string(data), err
}

// handlePeer lets another process check whether this server reads the same journal.
func (d *director) handlePeer(ctx context.Context, m message) (body []byte, node string, err error) {
	run := m.only("run")
	if lifecycle.CheckRunID(run) != nil {
		return []byte(peerGreeting), "", nil //nolint:nilerr // the caller only asks who listens
	}
	records, err := d.reader.Records(ctx, run)
	if err != nil && lifecycle.KindOf(err) != lifecycle.NotFound {
		return nil, "", asServerError(err)
	}
	if len(records) == 0 || proofOf(records[0]) != m.only("proof") {
		return []byte(peerGreeting), "", nil
	}
	return []byte(peerConfirmation), "", nil
}

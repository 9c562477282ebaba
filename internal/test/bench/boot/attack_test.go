package boot_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// holdSlowConnections opens connections from 127.0.0.9, and keeps them until standard input ends.
// Each sends either one request or only unfinished headers.
func holdSlowConnections() error {
	text := "GET /kickstart/ks.cfg HTTP/1.1\r\nHost: head\r\n"
	if *halves {
		for i := range 800 { // many short headers take the most memory in the server
			text += fmt.Sprintf("X%d: a\r\n", i)
		}
	} else {
		text += "\r\n"
	}

	from := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 9)}, Timeout: 30 * time.Second}
	conns := make([]net.Conn, *clients)
	errs := make([]error, 64)
	var dialers sync.WaitGroup
	for d := range errs {
		dialers.Go(func() {
			for i := d; i < len(conns) && errs[d] == nil; i += len(errs) {
				conns[i], errs[d] = from.Dial("tcp", *addr)
				if errs[d] == nil {
					_, _ = io.WriteString(conns[i], text) // the server may have closed it
				}
			}
		})
	}
	dialers.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}

	fmt.Printf("%s open\n", *addr)
	_, _ = io.Copy(io.Discard, os.Stdin)
	return nil
}

// TestAttack measures a node's latency while another address floods the server with connections.
// The attackers run at the lowest priority, because a real one would not use the server's CPUs.
func TestAttack(t *testing.T) {
	s := startServer(t, "-boot.role=ours", "-boot.dir="+writeContent(t), "-boot.perclient=64") // the default
	// A new file is served only after a second.
	getBody(t, "http://"+s.addr+"/kickstart/ks.cfg")

	// The attackers of the first wave keep running during the second.
	waves := []struct {
		name      string
		args      []string
		processes int
	}{
		{name: "10,000 unfinished headers", args: []string{"-boot.halves", "-boot.clients=10000"}, processes: 1},
		{name: "20,000 idle connections of 4 processes", args: []string{"-boot.clients=5000"}, processes: 4},
	}
	for _, wave := range waves {
		opened, cancel := context.WithCancel(t.Context())
		var opening sync.WaitGroup
		for range wave.processes {
			opening.Go(func() { startNice(t, 19, append(wave.args, "-boot.role=attack", "-boot.addr="+s.addr)...) })
		}
		go func() { opening.Wait(); cancel() }()
		t.Logf("bootsrv: %s: while they open, a node elsewhere is served within %s", wave.name,
			s.measureLatency(t, opened.Done()))

		after, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		t.Logf("bootsrv: %s: then within %s; peak %.0f MiB", wave.name, s.measureLatency(t, after.Done()), s.peakRSS())
	}
}

// TestFullQueue measures a request that is queued behind 4,000 connections. This is the worst case
// for any attack, because the listen(2) backlog holds 4,096.
func TestFullQueue(t *testing.T) {
	s := startServer(t, "-boot.role=ours", "-boot.dir="+writeContent(t), "-boot.perclient=64")
	from := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 9)}}

	for range *rounds {
		require.NoError(t, s.cmd.Process.Signal(syscall.SIGSTOP))
		conns := make([]net.Conn, 4000)
		for i := range conns {
			var err error
			conns[i], err = from.Dial("tcp", s.addr)
			require.NoError(t, err)
			_, err = io.WriteString(conns[i], "GET /kickstart/ks.cfg HTTP/1.1\r\nHost: head\r\n\r\n")
			require.NoError(t, err)
		}

		node, err := net.Dial("tcp", s.addr)
		require.NoError(t, err)
		_, err = io.WriteString(node, "GET /ignition/"+nodeUID(1)+" HTTP/1.1\r\nHost: head\r\n\r\n")
		require.NoError(t, err)

		began := time.Now()
		require.NoError(t, s.cmd.Process.Signal(syscall.SIGCONT))
		resp, err := http.ReadResponse(bufio.NewReader(node), nil)
		require.NoError(t, err)
		require.Equal(t, http.StatusOK, resp.StatusCode)
		t.Logf("bootsrv: a node behind %d connections is served within %.0f ms", len(conns),
			time.Since(began).Seconds()*1e3)

		for _, c := range append(conns, node) {
			_ = c.Close()
		}
	}
}

// measureLatency keeps fetching a kickstart file over new connections until end is closed, and
// returns the latency percentiles.
func (s server) measureLatency(t *testing.T, end <-chan struct{}) string {
	client := &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	var times []time.Duration
	for ; ; time.Sleep(10 * time.Millisecond) {
		select {
		case <-end:
			slices.Sort(times)
			ms := func(d time.Duration) float64 { return d.Seconds() * 1e3 }
			return fmt.Sprintf("%.1f ms (p50), %.1f ms (p99), %.1f ms (all)", ms(times[len(times)/2]),
				ms(times[len(times)*99/100]), ms(times[len(times)-1]))
		default:
		}

		began := time.Now()
		resp, err := client.Get("http://" + s.addr + "/kickstart/ks.cfg")
		require.NoError(t, err)
		_, err = io.Copy(io.Discard, resp.Body)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		require.Equal(t, http.StatusOK, resp.StatusCode)
		times = append(times, time.Since(began))
	}
}

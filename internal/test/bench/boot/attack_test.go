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

// holdSlowConnections opens connections from 127.0.0.9, which send half a request, or one and
// nothing more, and keeps them until standard input ends.
func holdSlowConnections() error {
	text := "GET /kickstart/ks.cfg HTTP/1.1\r\nHost: head\r\n"
	if *halves {
		for i := range 800 { // as much as the server reads, and much more in its memory
			text += fmt.Sprintf("X%d: a\r\n", i)
		}
	} else {
		text += "\r\n"
	}
	from := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 9)}, Timeout: 30 * time.Second}
	conns, errs := make([]net.Conn, *clients), make([]error, 64)
	var dialers sync.WaitGroup
	for d := range errs {
		dialers.Go(func() {
			for i := d; i < len(conns) && errs[d] == nil; i += len(errs) {
				if conns[i], errs[d] = from.Dial("tcp", *addr); errs[d] == nil {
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

// TestAttack lets one client open more connections than anybody has use for, and asks from another
// address meanwhile. A real attacker has processors of its own. Here the attackers get only the
// time that the server leaves, or the figures would tell how they share the processors.
func TestAttack(t *testing.T) {
	s := startServer(t, "-boot.role=ours", "-boot.dir="+writeContent(t), "-boot.perclient=64") // the default
	// a new file is served only after a second
	getBody(t, "http://"+s.addr+"/kickstart/ks.cfg")
	for _, wave := range []struct {
		name      string
		args      []string
		processes int
	}{
		{"10,000 unfinished headers", []string{"-boot.halves", "-boot.clients=10000"}, 1},
		{"20,000 idle connections of 4 processes", []string{"-boot.clients=5000"}, 4},
	} {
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

// TestFullQueue has a node ask behind 4,000 connections that the kernel has accepted and the server
// has not: the worst that an attacker of any speed can do, because the queue holds 4,096
// (listen(2)).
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

// measureLatency asks for a kickstart file on a new connection again and again until end, and tells
// how long that took.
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

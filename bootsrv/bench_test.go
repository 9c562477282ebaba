package bootsrv_test

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bootsrv"
)

// BenchmarkIgnition compares serving a node's 8 KiB config with a baseline handler that writes the
// same bytes and headers. The two alternate every few milliseconds, so that other load affects
// both; "ratio" is the median ratio of these turns.
func BenchmarkIgnition(b *testing.B) {
	for _, nodes := range []int{1_000, 100_000} {
		server, uids := newBenchServer(b, nodes)
		baseline := newBaselineHandler(b, server, uids[:1_000])
		b.Run(fmt.Sprintf("known=%d/asking=1000", nodes), func(b *testing.B) {
			benchmarkAgainstBaseline(b, baseline, server, uids[:1_000])
		})
		if nodes > 1_000 {
			b.Run(fmt.Sprintf("known=%d/asking=all", nodes), func(b *testing.B) {
				benchmarkAgainstBaseline(b, baseline, server, uids)
			})
		}
	}
}

// benchmarkAgainstBaseline lets both handlers serve b.N requests each, in turns.
func benchmarkAgainstBaseline(b *testing.B, baseline, server http.Handler, uids []string) {
	base, ours := newLoadGenerator(b, baseline, uids), newLoadGenerator(b, server, uids)
	ours.sendRequests(b, 2_000) // warm up

	var ratios []float64
	var sum time.Duration
	b.ResetTimer()
	for left := b.N; left > 0; left -= perTurn {
		n := min(left, perTurn)
		baselineTime := base.sendRequests(b, n)
		serverTime := ours.sendRequests(b, n)
		sum += serverTime
		ratios = append(ratios, float64(baselineTime)/float64(serverTime))
	}

	slices.Sort(ratios)
	b.ReportMetric(ratios[len(ratios)/2], "ratio")
	b.ReportMetric(float64(sum.Nanoseconds())/float64(b.N), "ns/request")
}

const perTurn = 2_000

// BenchmarkHandler measures the handler of BenchmarkIgnition without a network.
func BenchmarkHandler(b *testing.B) {
	server, names := newBenchServer(b, 1_000)
	r := httptest.NewRequest(http.MethodGet, "http://head/ignition/"+names[7], nil)
	r.RemoteAddr = "10.0.0.7:4711"

	b.ReportAllocs()
	for b.Loop() {
		server.ServeHTTP(&discardWriter{h: http.Header{}}, r)
	}
}

type discardWriter struct{ h http.Header }

func (w *discardWriter) Header() http.Header { return w.h }

func (w *discardWriter) Write(p []byte) (int, error) { return len(p), nil }

func (w *discardWriter) WriteHeader(int) {}

func (w *discardWriter) FlushError() error { return nil }

func (w *discardWriter) SetWriteDeadline(time.Time) error { return nil }

func newBenchServer(b *testing.B, n int) (*bootsrv.Server, []string) {
	text := strings.Repeat("# a line of a config that takes some room, for whoever reads it\n", 120) +
		"{{.name}} {{.uid}} {{json .attr._ignition}} {{.name}} {{yaml .name}} {{.uid}} {{arg .name}}\n"
	content := newMemFiles(map[string]string{"kickstarts/node.ign.tmpl": text})

	nodes := make([]bootsrv.Node, n)
	names := make([]string, n)
	for i := range nodes {
		names[i] = fmt.Sprintf("uid-%06d", i*7919%n)
		nodes[i] = bootsrv.Node{Name: fmt.Sprintf("n%06d", i), UID: fmt.Sprintf("uid-%06d", i),
			Addrs:      []netip.Addr{netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)})},
			Attributes: map[string]string{bootsrv.AttrIgnition: "node.ign"}}
	}
	index, err := bootsrv.NewIndex(nodes)
	require.NoError(b, err)

	s := bootsrv.New(bootsrv.Config{Content: content, Nodes: index, Ignition: &stubCompiler{},
		Limits: bootsrv.Limits{PerClient: 1 << 20},
		Audit:  func(bootsrv.FetchRecord) {}})
	b.Cleanup(func() { _ = s.Close(context.Background()) })

	for _, uid := range names { // fills the cache
		w := httptest.NewRecorder()
		s.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "http://head/ignition/"+uid, nil))
		require.Equal(b, 200, w.Code)
	}
	return s, names
}

// newBaselineHandler returns a handler that replays the server's responses for these nodes. Other
// requests get the first node's response.
func newBaselineHandler(b *testing.B, s http.Handler, uids []string) http.Handler {
	bodies := map[string][]byte{}
	var header http.Header
	for _, uid := range uids {
		w := httptest.NewRecorder()
		s.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "http://head/ignition/"+uid, nil))
		require.Equal(b, 200, w.Code)
		bodies["/ignition/"+uid] = bytes.Clone(w.Body.Bytes())
		header = w.Header()
	}

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for k := range header {
			w.Header().Set(k, header.Get(k))
		}
		body := bodies[r.URL.Path]
		if body == nil {
			body = bodies["/ignition/"+uids[0]]
		}
		_, _ = w.Write(body)
	})
}

// loadGenerator requests the paths in turn, on one connection per CPU.
type loadGenerator struct {
	requests [][]byte
	conns    []net.Conn
	readers  []*bufio.Reader
	next     atomic.Int64
}

func newLoadGenerator(b *testing.B, h http.Handler, uids []string) *loadGenerator {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(b, err)
	web := &http.Server{Handler: h, ReadHeaderTimeout: time.Minute}
	go func() { _ = web.Serve(l) }()
	b.Cleanup(func() { _ = web.Close() })

	g := &loadGenerator{requests: make([][]byte, len(uids))}
	for i, uid := range uids {
		g.requests[i] = []byte("GET /ignition/" + uid +
			" HTTP/1.1\r\nHost: head\r\nUser-Agent: Ignition/2.24\r\nAccept: */*\r\n\r\n")
	}

	for range runtime.GOMAXPROCS(0) {
		conn, err := net.Dial("tcp", l.Addr().String())
		require.NoError(b, err)
		b.Cleanup(func() { _ = conn.Close() })
		g.conns = append(g.conns, conn)
		g.readers = append(g.readers, bufio.NewReaderSize(conn, 16<<10))
	}
	return g
}

// sendRequests sends n requests and returns how long that took.
func (g *loadGenerator) sendRequests(b *testing.B, n int) time.Duration {
	began := time.Now()
	var wg sync.WaitGroup
	stop := g.next.Load() + int64(n)
	for i, conn := range g.conns {
		wg.Go(func() {
			for {
				at := g.next.Add(1)
				if at > stop {
					return
				}
				if err := sendRawRequest(conn, g.readers[i], g.requests[at%int64(len(g.requests))]); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	return time.Since(began)
}

// sendRawRequest sends a request, and discards the response with as little parsing as possible.
func sendRawRequest(conn net.Conn, in *bufio.Reader, request []byte) error {
	if _, err := conn.Write(request); err != nil {
		return err
	}

	length := -1
	for first := true; ; first = false {
		line, err := in.ReadSlice('\n')
		switch {
		case err != nil:
			return err
		case first && !bytes.HasPrefix(line, []byte("HTTP/1.1 200")):
			return fmt.Errorf("response %q", line)
		case len(line) == 2:
			_, err := in.Discard(length)
			return err
		case bytes.HasPrefix(line, []byte("Content-Length: ")):
			if length, err = strconv.Atoi(string(bytes.TrimSpace(line[16:]))); err != nil {
				return err
			}
		}
	}
}

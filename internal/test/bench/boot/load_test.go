package boot_test

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

// generateLoad requests node configs over keep-alive connections, and prints a loadResult. It
// requests each config once, or runs for -boot.lasts. With -boot.rate it sends at a fixed rate
// (open loop), and otherwise as fast as the server responds (closed loop).
func generateLoad() error {
	l := loader{addr: *addr, nodes: *nodes, asked: *asked, rate: *rate}
	l.order = rand.New(rand.NewPCG(1, 2)).Perm(l.nodes)[:l.asked]
	if l.rate == 0 && *lasts == 0 {
		l.total = int64(l.asked)
	} else {
		l.total = 1 << 62
		l.until = time.Now().Add(*lasts)
	}
	if l.rate > 0 {
		l.total = int64(float64(l.rate) * lasts.Seconds())
	}

	l.began = time.Now()
	errs := make([]error, *clients)
	times := make([][]time.Duration, *clients)
	var wg sync.WaitGroup
	for i := range errs {
		wg.Go(func() { times[i], errs[i] = l.runClient() })
	}
	wg.Wait()
	took := time.Since(l.began)
	for _, err := range errs {
		if err != nil {
			return err
		}
	}

	all := slices.Concat(times...)
	slices.Sort(all)
	return json.NewEncoder(os.Stdout).Encode(loadResult{
		PerSecond: float64(len(all)) / took.Seconds(), Requests: len(all),
		P50: all[len(all)/2].Seconds() * 1e3, P99: all[len(all)*99/100].Seconds() * 1e3,
	})
}

// loadResult is the output of generateLoad.
type loadResult struct {
	PerSecond float64
	Requests  int
	P50, P99  float64 // ms; in an open loop from the time at which the request was due
}

type loader struct {
	addr         string
	nodes, asked int
	order        []int
	rate         int // of an open loop
	total        int64
	until        time.Time
	began        time.Time
	next         atomic.Int64
}

func (l *loader) runClient() (times []time.Duration, err error) {
	conn, err := net.Dial("tcp", l.addr)
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	responses := bufio.NewReaderSize(conn, 64<<10)
	var request []byte
	for {
		i := l.next.Add(1) - 1
		if i >= l.total || l.isTimeUp() {
			return times, nil
		}

		due := time.Now()
		if l.rate > 0 {
			due = l.began.Add(time.Duration(float64(i) / float64(l.rate) * 1e9))
			time.Sleep(time.Until(due))
		}

		request = fmt.Appendf(request[:0], "GET /ignition/%s HTTP/1.1\r\nHost: head\r\n\r\n",
			nodeUID(l.order[i%int64(l.asked)]))
		if _, err := conn.Write(request); err != nil {
			return nil, err
		}
		if err := readResponse(responses); err != nil {
			return nil, err
		}
		times = append(times, time.Since(due))
	}
}

// isTimeUp reports whether a closed loop has reached its time limit.
func (l *loader) isTimeUp() bool {
	return l.rate == 0 && !l.until.IsZero() && time.Now().After(l.until)
}

var contentLength = []byte("Content-Length: ")

// readResponse reads one response, which must have status 200 and a Content-Length.
func readResponse(r *bufio.Reader) error {
	line, err := r.ReadSlice('\n')
	if err != nil {
		return err
	}
	if !bytes.HasPrefix(line, []byte("HTTP/1.1 200 ")) {
		return fmt.Errorf("the response is %q", line)
	}

	length := -1
	for len(bytes.TrimSpace(line)) > 0 {
		if line, err = r.ReadSlice('\n'); err != nil {
			return err
		}
		if rest, ok := bytes.CutPrefix(line, contentLength); ok {
			if length, err = strconv.Atoi(string(bytes.TrimSpace(rest))); err != nil {
				return err
			}
		}
	}
	if length < bodySize/2 {
		return fmt.Errorf("the response has %d bytes", length)
	}

	_, err = io.CopyN(io.Discard, r, int64(length))
	return err
}
